"""Provides the click groups that let users type commands as they know them from kubectl, rpk, kcat and Kafka's scripts.

A *spelling* is any word that selects a command. All of these run `strandline topics delete orders`:

    strandline Topic rm orders          another letter case, the singular, and a synonym
    strandline topics --delete orders   an option as the command, as in Kafka's scripts
    strandline delete topic orders      the verb first, as in kubectl
    strandline delete topic/orders      kubectl's kind/name

`Commands` is the basic group. It rewrites the arguments so that the command's name comes first, and resolves that name.
`LazyCommands` adds a table of names, so that help need not import every command. `Kinds` handles the verb-first order.

A spelling from another tool must never change other data or offsets than it would change in that tool. Where the tools
give a command different meanings, the command calls `is_spelled` to find out which one the user meant.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any

import click
from click.shell_completion import CompletionItem

from strandline_cli.commands.suggestions import safe_suggestions
from strandline_cluster.reports.wording import did_you_mean

# Each row lists words with the same meaning. A word resolves to the first entry of its row that is a command of the
# group. For example, `rm` means `delete` under `topics`, but `remove` under `users`.
_SYNONYMS = (
    ("list", "get", "ls"),
    ("status", "info", "health"),
    ("describe",),  # for `--describe`
    ("create", "add"),
    ("delete", "remove", "rm"),
    ("alter", "set", "alter-config"),
    ("reset", "seek", "reset-offsets"),
    ("consume", "console-consumer", "-C"),
    ("produce", "console-producer", "-P"),
    ("topics", "-L"),
    ("groups", "consumer-groups"),
    ("brokers", "nodes"),
)
# Matches a kind with an optional name: `topics`, `topic/orders`, or `topics.strandline.io/orders` as kubectl prints it.
_KIND_AND_NAME = re.compile(r"(\w+)(?:\.strandline\.io)?(?:/(.+))?")
# Keys in click's `Context.meta`: the words that named the command, and the whole original command line.
_SPELLING_KEY = "strandline.spelling"
_ARGUMENTS_KEY = "strandline.arguments"


def is_spelled(*words: str) -> bool:
    """Return whether the running command was named with all these words, such as `seek` or `--reset-offsets`."""
    return set(words).issubset(click.get_current_context().meta.get(_SPELLING_KEY, ()))


def has_option(name: str) -> bool:
    """Return whether the command line has an option under this name, which may be one of several aliases."""
    return any(
        word.partition("=")[0] == name for word in click.get_current_context().meta.get(_ARGUMENTS_KEY, ())
    )


def asks_for_help(ctx: click.Context, args: Sequence[str]) -> bool:
    """Return whether the arguments include a help option."""
    return any(word in ctx.help_option_names for word in args)


def _is_option(word: str) -> bool:
    return word.startswith("-")


def _record_spelling(ctx: click.Context, word: str) -> None:
    """Remember a word that named a command, for `is_spelled`. Options keep their case, because -C is not -c."""
    spelling = word if _is_option(word) else word.lower()
    ctx.meta.setdefault(_SPELLING_KEY, set()).add(spelling)


def files(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[CompletionItem]:
    """Complete file names for an option that also accepts `-`."""
    return [CompletionItem(incomplete, type="file")]


class Commands(click.Group):
    """A group of commands that accepts alternative spellings of their names.

    `default` is the command that runs if the arguments name none, so that `strandline topics` lists topics. `elsewhere`
    names top-level commands that this group also accepts, so that `strandline topics consume` runs `strandline consume`.
    """

    def __init__(self, *args: Any, default: str = "", elsewhere: Sequence[str] = (), **settings: Any) -> None:
        super().__init__(*args, **settings)
        self._default = default
        self._elsewhere = elsewhere

    def names(self) -> Mapping[str, object]:
        """Return the names of all commands, including those that are not loaded yet."""
        return self.commands

    def resolve_name(self, word: str) -> str | None:
        """Return the name of the command in this group that `word` means, or None.

        The exact name is tried first. For a plain word, its lower-case, plural and singular forms come next. The
        synonyms come last. An option such as `--create` is looked up only among the synonyms, without its dashes.
        """
        known = self.names()
        if word in known:
            return word
        if word.startswith("--"):
            word = word[2:]
        elif not _is_option(word):
            word = word.lower()
            for candidate in (word, f"{word}s", word.removesuffix("s")):
                if candidate in known:
                    return candidate
        for row in _SYNONYMS:
            if word not in row and f"{word}s" not in row:
                continue
            for synonym in row:
                if synonym in known:
                    return synonym
        return None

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
        """Rewrite the arguments so that they begin with a command's name, as click expects, and parse them.

        `help create` becomes `create --help`, and `-o json list` becomes `list -o json`. If no command is named, the
        default command is inserted, except during shell completion (`ctx.resilient_parsing`).
        """
        # The outermost group runs first, so this keeps the whole command line for `has_option`.
        ctx.meta.setdefault(_ARGUMENTS_KEY, tuple(args))
        if args and args[0] in ("help", "version") and args[0] not in self.names():
            args = [*args[1:], f"--{args[0]}"]
        if not args:
            if self._default and not ctx.resilient_parsing:
                args = [self._default]
        elif _is_option(args[0]) and not asks_for_help(ctx, args) and "--version" not in args:
            args = self._with_command_first(ctx, args)
        return super().parse_args(ctx, args)

    def _with_command_first(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Reorder arguments that start with an option. If they name no command, insert the default one."""
        index = self._find_command_word(args)
        if index is None:
            return [self._default, *args] if self._default else args
        _record_spelling(ctx, args[index])
        return [str(self.resolve_name(args[index])), *args[:index], *args[index + 1 :]]

    def _find_command_word(self, args: Sequence[str]) -> int | None:
        """Return the index of the argument that most likely names the command, or None if no argument does."""
        options_with_values = self._default_options_with_values()
        candidates = []
        for index, word in enumerate(args):
            # In `acls --operation delete`, the last word is a value of the default command.
            is_value = index > 0 and args[index - 1] in options_with_values
            if self.resolve_name(word) and not is_value:
                candidates.append(index)

        def rank(index: int) -> tuple[bool, bool]:
            """Return a sort key that is smallest for the most likely command.

            An option such as `--create` comes first. Next is a plain word that does not follow an option. A word that
            follows an option comes last, because it may be that option's value, as in `--topic list`.
            """
            is_plain_word = not _is_option(args[index])
            follows_option = _is_option(args[index - 1])
            return is_plain_word, follows_option

        return min(candidates, key=rank, default=None)

    def _default_options_with_values(self) -> set[str]:
        """Return the names of the default command's options that take a value."""
        command = self.commands.get(self._default)
        if command is None:
            return set()
        names: set[str] = set()
        for param in command.params:
            if isinstance(param, click.Option) and not param.is_flag:
                names.update(param.opts)
        return names

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolve the first word. Raises UsageError with the closest match."""
        word, *rest = args
        _record_spelling(ctx, word)
        command = self.get_command(ctx, word)
        if command is None and not ctx.resilient_parsing:
            raise click.UsageError(self.unknown_message(word), ctx)
        name = self.resolve_name(word)
        if name is None and command is not None:
            name = command.name  # The command is one of `elsewhere`.
        return name, command, rest

    def unknown_message(self, word: str) -> str:
        """Return the error message for an unknown command."""
        return f"there is no command {word!r}{did_you_mean(word, safe_suggestions(word, self.names()))}"

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command. If an option is unknown, keep only the safe ones among click's suggestions."""
        try:
            return super().invoke(ctx)
        except click.NoSuchOption as error:
            suggestions = safe_suggestions(error.option_name, error.possibilities or ())
            raise click.NoSuchOption(error.option_name, error.message, suggestions, error.ctx) from None

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Also complete the options of the default command."""
        items = super().shell_complete(ctx, incomplete)
        if not self._default or not _is_option(incomplete):
            return items
        command = self.get_command(ctx, self._default)
        if command is None:
            return items
        return items + command.shell_complete(ctx, incomplete)


class LazyCommands(Commands):
    """A group that can list its commands without importing them, which keeps help and shell completion fast.

    `table` maps each command's name to its line of help. A command with an empty line is accepted but not listed. A
    subclass overrides `load` to provide the command when it is needed.
    """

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
        if _is_option(incomplete):
            return super().shell_complete(ctx, incomplete)
        shown = self.list_commands(ctx)
        return [
            CompletionItem(name, help=self.names()[name]) for name in shown if name.startswith(incomplete)
        ]


class Kinds(LazyCommands):
    """A verb that is followed by a kind of object, as in kubectl: `get topics`, `delete topic x`, `describe topic/x`.

    The group's name is the verb, and its table lists the kinds. It has no commands of its own. For `delete topic`, it
    finds the top-level group `topics`, and runs that group's command `delete`. Here `default` is the kind that is
    assumed if the user gives only a name.
    """

    def load(self, ctx: click.Context, name: str) -> click.Command | None:
        """Return the kind's command for this verb."""
        root = ctx.find_root().command
        kind = root.get_command(ctx, name) if isinstance(root, click.Group) else None
        return kind.get_command(ctx, str(self.name)) if isinstance(kind, click.Group) else None

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Move the kind to the front and split `kind/name`. Raises UsageError for `-f`."""
        if {"-f", "--filename"} & set(args) and not ctx.resilient_parsing:
            usage = "apply -f FILE" if self.name == "create" else f"{self.name} KIND NAME"
            raise click.UsageError(f"{self.name} takes no files; use: strandline {usage}", ctx)
        reordered = self._with_kind_first(args)
        if reordered is not None:
            return super().parse_args(ctx, reordered)
        if self._default and not ctx.resilient_parsing and not asks_for_help(ctx, args):
            # The arguments name no kind. A single name is an object of the default kind, and no name means the cluster.
            # With several names, the first one is more likely a misspelled kind.
            names = self._default_params(ctx, args)["words"]
            if len(names) > 1:
                raise click.UsageError(self.unknown_message(names[0]), ctx)
            kind = self._default if names else "clusters"
            args = [kind, *args]
        return super().parse_args(ctx, args)

    def _with_kind_first(self, args: list[str]) -> list[str] | None:
        """Return the arguments with the kind at the front, or None if they name no kind."""
        # Only options may precede the kind.
        starts_with_option = bool(args) and _is_option(args[0])
        candidates = args if starts_with_option else args[:1]
        for index, word in enumerate(candidates):
            match = _KIND_AND_NAME.fullmatch(word)
            if match is None:
                continue
            kind, object_name = match.groups()
            object_names = [object_name] if object_name else []
            if self._is_kind(kind, alone=len(args) == 1 and not object_names):
                return [kind, *args[:index], *object_names, *args[index + 1 :]]
        return None

    def _is_kind(self, word: str, *, alone: bool) -> bool:
        """Return whether `word` names a kind of object. `alone` is True if the word is the only argument.

        If the verb has a default kind, a single argument is ambiguous: `nodes` is a synonym of the kind `brokers`, but
        may also be the name of a topic. Such an argument counts as a kind only if it contains the kind's own name.
        """
        plural = self.resolve_name(word)
        if plural is None:
            return False
        if self._default and alone:
            singular = plural[:-1]
            return singular in word.lower()
        return True

    def _default_params(self, ctx: click.Context, args: Sequence[str]) -> Mapping[str, Any]:
        """Return the arguments as the default kind's command would parse them."""
        command = self.load(ctx, self._default)
        assert command is not None
        with command.make_context(command.name, list(args), parent=ctx, resilient_parsing=True) as parsed:
            return parsed.params

    def unknown_message(self, word: str) -> str:
        """Return the error message for an unknown kind."""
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
