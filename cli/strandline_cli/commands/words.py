"""Resolves command names, including the spellings of kubectl, rpk, kcat and Kafka's scripts.

`Commands` resolves each word separately. It ignores letter case and plurals, accepts the synonyms in `_SYNONYMS`, and
accepts options such as `--create` or `-C` as command names. `Kinds` supports kubectl's word order: `delete topic x` runs
`topics delete x`.

A borrowed spelling never changes other data or offsets than it does in its own tool. Where the tools differ, a command
calls `is_spelled` to find out which one the user meant.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

import click
from click.shell_completion import CompletionItem

# Rows of synonyms. A word resolves to the first entry of its row that the group has.
_SYNONYMS = (
    ("list", "get", "ls"),
    ("status", "info", "health"),
    ("describe", "show", "desc"),
    ("create", "add", "new"),
    ("delete", "remove", "rm"),
    ("alter", "set", "alter-config"),
    ("reset", "seek", "reset-offsets"),
    ("consume", "read", "cat", "fetch", "console-consumer", "-C"),
    ("produce", "write", "send", "publish", "console-producer", "-P"),
    ("topics", "-L"),
    ("groups", "consumergroups", "consumer-groups", "lag"),
    ("brokers", "nodes", "pods"),
)
# Aliases of `consume --follow`.
_FOLLOW = ("tail", "logs", "subscribe")
# `topics.strandline.io/orders`, as `kubectl get -o name` prints it.
_KIND = re.compile(r"(\w+)(?:\.strandline\.io)?(?:/(.+))?")
_SPELLING = "strandline.spelling"
_ARGUMENTS = "strandline.arguments"


def is_spelled(*words: str) -> bool:
    """Return whether the running command was named with all these words, such as `seek` or `--reset-offsets`."""
    return set(words).issubset(click.get_current_context().meta.get(_SPELLING, ()))


def has_option(name: str) -> bool:
    """Return whether the command line has an option under this name, which may be one of several aliases."""
    return any(
        word.partition("=")[0] == name for word in click.get_current_context().meta.get(_ARGUMENTS, ())
    )


def _record_spelling(ctx: click.Context, word: str) -> None:
    ctx.meta.setdefault(_SPELLING, set()).add(word if word[:1] == "-" else word.lower())


def files(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[CompletionItem]:
    """Complete file names for an option that also accepts `-`."""
    return [CompletionItem(incomplete, type="file")]


class Commands(click.Group):
    """A group of commands that runs `default` if no command is named.

    `elsewhere` lists top-level commands that this group also accepts.
    """

    def __init__(self, *args: Any, default: str = "", elsewhere: Sequence[str] = (), **settings: Any) -> None:
        super().__init__(*args, **settings)
        self._default = default
        self._elsewhere = elsewhere

    def names(self) -> Mapping[str, object]:
        """Return the names of all commands, including those that are not loaded yet."""
        return self.commands

    def resolve_name(self, word: str) -> str | None:
        """Resolve a word to the name of a command."""
        known = self.names()
        if word in known:
            return word
        if word[:2] == "--":
            word = word[2:]
        elif word[:1] != "-":
            word = word.lower()
            for candidate in (word, f"{word}s", word.removesuffix("s")):
                if candidate in known:
                    return candidate
        synonyms = (candidate for row in _SYNONYMS if word in row or f"{word}s" in row for candidate in row)
        return next((candidate for candidate in synonyms if candidate in known), None)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Resolve a word to a command."""
        name = self.resolve_name(cmd_name)
        if name is not None:
            return self.load(ctx, name)
        root = ctx.find_root().command
        if isinstance(root, Commands) and root is not self and root.resolve_name(cmd_name) in self._elsewhere:
            return root.get_command(ctx, cmd_name)
        return None

    def load(self, ctx: click.Context, name: str) -> click.Command | None:
        """Return the command of exactly this name."""
        return super().get_command(ctx, name)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Move the command's name to the front, because it may follow its options or be written as an option."""
        ctx.meta.setdefault(_ARGUMENTS, tuple(args))
        if args and args[0] in ("help", "version") and args[0] not in self.names():
            args = [*args[1:], f"--{args[0]}"]
        if args and args[0][:1] == "-" and not set(args) & {*ctx.help_option_names, "--version"}:
            # In `acls --operation delete`, the last word is a value of the default command.
            default = self.commands.get(self._default)
            options = [
                option for option in (default.params if default else ()) if isinstance(option, click.Option)
            ]
            valued = {name for option in options if not option.is_flag for name in option.opts}
            found = [
                at
                for at, word in enumerate(args)
                if self.resolve_name(word) and not (at and args[at - 1] in valued)
            ]
            if found:
                # A word after an option may be that option's value.
                at = min(found, key=lambda at: (args[at][:1] != "-", args[at - 1][:1] == "-"))
                _record_spelling(ctx, args[at])
                args = [str(self.resolve_name(args[at])), *args[:at], *args[at + 1 :]]
            elif self._default:
                args = [self._default, *args]
        elif not args and self._default and not ctx.resilient_parsing:
            args = [self._default]
        return super().parse_args(ctx, args)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolve the first word. Raises UsageError with the closest match."""
        word, *rest = args
        _record_spelling(ctx, word)
        if word.lower() in _FOLLOW and "consume" in (*self.names(), *self._elsewhere):
            word, rest = "consume", [*rest, "--follow"]
        command = self.get_command(ctx, word)
        if command is None and not ctx.resilient_parsing:
            raise click.UsageError(self.unknown_message(word), ctx)
        return self.resolve_name(word) or (command.name if command else None), command, rest

    def unknown_message(self, word: str) -> str:
        """Return the error message for an unknown command."""
        from strandline_cluster.validation.schema import did_you_mean

        return f"there is no command {word!r}{did_you_mean(word, self.names())}"

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Also complete the options of the default command."""
        found = super().shell_complete(ctx, incomplete)
        command = self.get_command(ctx, self._default) if self._default and incomplete[:1] == "-" else None
        return found + command.shell_complete(ctx, incomplete) if command else found


class LazyCommands(Commands):
    """A group whose names and help texts come from a table, so that listing the commands imports none of them."""

    def __init__(self, *args: Any, table: Mapping[str, str], **settings: Any) -> None:
        super().__init__(*args, **settings)
        self._table = table

    def names(self) -> Mapping[str, str]:
        """See `Commands.names`."""
        return self._table

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names that `--help` shows."""
        return [name for name, text in self.names().items() if text]

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the table of commands for `--help`."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, self.names()[name]) for name in self.list_commands(ctx)])

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Complete command names or options."""
        if incomplete[:1] == "-":
            return super().shell_complete(ctx, incomplete)
        shown = self.list_commands(ctx)
        return [
            CompletionItem(name, help=self.names()[name]) for name in shown if name.startswith(incomplete)
        ]


class Kinds(LazyCommands):
    """A verb followed by a kind, as in kubectl: `get topics`, `delete topic x`, `describe topic/x`.

    Each kind is a group of commands that includes the verb.
    """

    def load(self, ctx: click.Context, name: str) -> click.Command | None:
        """Return the kind's command for this verb."""
        root = ctx.find_root().command
        kind = root.get_command(ctx, name) if isinstance(root, click.Group) else None
        return kind.get_command(ctx, str(self.name)) if isinstance(kind, click.Group) else None

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Move the kind to the front and split `kind/name`. Raises UsageError for `-f`."""
        if {"-f", "--filename"} & set(args) and not ctx.resilient_parsing:
            right = "apply -f FILE" if self.name == "create" else f"{self.name} KIND NAME"
            raise click.UsageError(f"{self.name} takes no files; use: strandline {right}", ctx)
        # Only options may precede the kind.
        for at, word in enumerate(args if args and args[0][:1] == "-" else args[:1]):
            found = _KIND.fullmatch(word)
            if found and self._is_kind(found[1], alone=len(args) == 1 and not found[2]):
                named = [found[2]] if found[2] else []
                return super().parse_args(ctx, [found[1], *args[:at], *named, *args[at + 1 :]])
        if self._default and not ctx.resilient_parsing and not set(args) & set(ctx.help_option_names):
            names = self._default_params(ctx, args)["words"]
            if len(names) > 1:
                raise click.UsageError(self.unknown_message(names[0]), ctx)
            args = [self._default if names else "clusters", *args]
        return super().parse_args(ctx, args)

    def _is_kind(self, word: str, *, alone: bool) -> bool:
        """Return whether a word is a kind. A single word may be a name instead, because a topic may be called `nodes`."""
        name = self.resolve_name(word)
        return name is not None and not (self._default and alone and name[:-1] not in word.lower())

    def _default_params(self, ctx: click.Context, args: Sequence[str]) -> Mapping[str, Any]:
        """Return the arguments as the default kind's command would parse them."""
        command = self.load(ctx, self._default)
        assert command is not None
        with command.make_context(command.name, list(args), parent=ctx, resilient_parsing=True) as parsed:
            return parsed.params

    def unknown_message(self, word: str) -> str:
        """Return the error message for an unknown kind."""
        from strandline_cluster.validation.schema import did_you_mean

        return f"there is no kind {word!r}{did_you_mean(word, self.names())}; kinds are {', '.join(self.names())}"


@click.group(cls=Kinds, table={"topics": "Topics.", "users": "SASL users.", "acls": "ACLs."})
def create() -> None:
    """Create topics, as `topics create` does."""


@click.group(cls=Kinds, table={"topics": "Topics.", "groups": "Group configs.", "quotas": "Client quotas."})
def alter() -> None:
    """Change topics, group configs or quotas, as `topics alter`, `groups alter` and `quotas alter` do."""


@click.group(cls=Kinds, table={"topics": "Topics."})
def undelete() -> None:
    """Restore deleted topics, as `topics undelete` does."""
