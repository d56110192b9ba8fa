"""Decorators that add the names of topics, groups or brokers to a command, and the checks of those names.

Users who know kubectl write `strandline topics describe orders`, and users who know Kafka's scripts write `--topic
orders`. Each decorator accepts both forms, with a positional argument and a hidden option. It merges and checks their
values, so the command sees only the result.
"""

import functools
import re
from collections.abc import Callable, Sequence
from typing import Any

import click

from strandline_cli.client.completion import names_of
from strandline_cli.output import Command


def check_encoding(argument: str) -> None:
    """Raise UsageError for an argument with bytes that are not UTF-8, which can crash librdkafka's Python binding."""
    try:
        argument.encode()
    except UnicodeEncodeError:
        shown = argument.encode(errors="replace").decode()
        raise click.UsageError(
            f"{shown} is not valid UTF-8; check the encoding of your terminal or script"
        ) from None


def check_name(kind: str, name: str | None) -> None:
    """Raise UsageError if a name is not UTF-8, or is empty, which usually comes from an unset shell variable."""
    check_encoding(name or "")
    if name == "":
        raise click.UsageError(f"the name of a {kind} must not be empty; list them with: strandline {kind}s")


def names_argument(kind: str, *, required: bool = False) -> Callable[[Command], Command]:
    """Add the NAME... arguments, which may also be given as `--topic` or `--group`, and pass them as `names`.

    A name may be prefixed with its kind, as in the output of `-o name`: `topic/orders`.
    """

    def add(command: Command) -> Command:
        @functools.wraps(command)
        def run(*args: Any, words: Sequence[str], more: Sequence[str], **options: Any) -> Any:
            # click passes the positional arguments as `words`, and the values of the hidden option as `more`.
            given = list(words)
            for text in more:
                if kind == "topic":
                    given += text.split(",")  # Kafka's scripts accept a comma-separated list of topics.
                else:
                    given.append(text)  # A group's name may contain commas.
            # Remove the kind in any of kubectl's spellings: singular or plural, with or without an API group.
            names = [re.sub(rf"^{kind}s?(\.[\w.]+)?/", "", name, flags=re.IGNORECASE) for name in given]
            for name in names:
                check_name(kind, name)
            if required and not names:
                raise click.UsageError(f"name a {kind}; list them with: strandline {kind}s")
            return command(*args, names=tuple(dict.fromkeys(names)), **options)

        complete = names_of(f"{kind}s")
        # -b is an alias of --server.
        flags = [f"--{kind}"] if kind == "broker" else [f"-{kind[0]}", f"--{kind}"]
        run = click.option(*flags, "more", multiple=True, hidden=True, shell_complete=complete)(run)
        metavar = "NAME..." if required else "[NAME]..."
        return click.argument("words", nargs=-1, metavar=metavar, shell_complete=complete)(run)

    return add


def topic_argument(command: Command) -> Command:
    """Add the TOPIC argument, which may also be given as `--topic`, and pass it as `topic`.

    The command also receives `others`, the positional arguments after the topic. If `--topic` is used, all positional
    arguments are in `others`.
    """

    @functools.wraps(command)
    def run(*args: Any, words: tuple[str, ...], topic: str | None, **options: Any) -> Any:
        given = (topic, *words) if topic else words
        if not given:
            raise click.UsageError("name the TOPIC; list topics with: strandline topics")
        name = given[0].removeprefix("topic/")
        check_name("topic", name)
        return command(*args, topic=name, others=given[1:], **options)

    complete = names_of("topics")
    run = click.option("-t", "--topic", hidden=True, shell_complete=complete)(run)
    return click.argument("words", nargs=-1, metavar="TOPIC", shell_complete=complete)(run)
