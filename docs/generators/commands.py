"""The command reference, generated from the click commands: an index and one page per top-level command.

Each option is described once. The index has the *common* options, which many pages would repeat. A page begins with the
options that its subcommands share.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

import click
from docs.generators.markdown import code, page, table

from strandline_cli.main import COMMANDS, main

_SOURCE: Final = "the help texts"
_WIDTH: Final = 110
_MIN_PAGES_OF_COMMON_OPTION: Final = 3
_INTRODUCTION: Final = """\
Every command prints its help with `-h` or `--help`. Commands exit with 0 on success, with 1 on a failure and with 2
on wrong usage. As in kubectl, `diff` exits with 1 if something would change and with 2 if it fails.
"""


class _Option(NamedTuple):
    name: str
    """The first long spelling, such as `--output`."""
    usage: str
    description: str


@dataclass(frozen=True)
class _Section:
    """One command or subcommand."""

    context: click.Context
    options: tuple[_Option, ...]
    same_as: str
    """A link to an earlier section if this command is another spelling of that one, and otherwise empty."""


def pages() -> dict[str, str]:
    """Return the pages by their paths below docs/reference."""
    root = click.Context(main, info_name="strandline", terminal_width=_WIDTH, **main.context_settings)
    # Commands without a summary are aliases for the spellings of other tools.
    summaries = {name: summary for name, (_, summary) in COMMANDS.items() if summary}
    sections_by_page = _sections(root, summaries)
    options_by_page = (dict.fromkeys(_all_options(sections)) for sections in sections_by_page.values())
    common = _repeated(
        (option for options in options_by_page for option in options), _MIN_PAGES_OF_COMMON_OPTION
    )
    index = table(
        ("command", "purpose"), [(f"[`{name}`]({name}.md)", text) for name, text in summaries.items()]
    )
    result = {
        "commands/README.md": page(
            "Commands", _SOURCE, _INTRODUCTION, index, "## Common options", _option_block(common)
        )
    }
    for name, sections in sections_by_page.items():
        result[f"commands/{name}.md"] = page(f"strandline {name}", _SOURCE, *_page_blocks(sections, common))
    return result


def _sections(root: click.Context, page_names: Iterable[str]) -> dict[str, list[_Section]]:
    """Return the sections of each page."""
    sections_by_page: dict[str, list[_Section]] = {name: [] for name in page_names}
    links: dict[click.Command, str] = {}
    for name, sections in sections_by_page.items():
        for context in _contexts(main, root, name):
            command, path = context.command, context.command_path
            if command in links:
                sections.append(_Section(context, options=(), same_as=links[command]))
            else:
                sections.append(_Section(context, tuple(_options(context)), same_as=""))
                links[command] = f"[`{path}`]({name}.md#{path.replace(' ', '-')})"
    return sections_by_page


def _contexts(group: click.Group, parent: click.Context, name: str) -> Iterator[click.Context]:
    """Yield the context of a command, followed by those of its subcommands."""
    command = group.get_command(parent, name)
    if command is None or command.hidden:
        return
    context = click.Context(command, info_name=name, parent=parent)
    yield context
    if isinstance(command, click.Group):
        for subcommand in command.list_commands(context):
            yield from _contexts(command, context, subcommand)


def _options(context: click.Context) -> Iterator[_Option]:
    for parameter in context.command.params:
        record = parameter.get_help_record(context)
        if isinstance(parameter, click.Option) and record is not None:
            name = next((name for name in parameter.opts if name.startswith("--")), parameter.opts[0])
            yield _Option(name, *record)


def _all_options(sections: Iterable[_Section]) -> list[_Option]:
    return [option for section in sections for option in section.options]


def _repeated(options: Iterable[_Option], min_count: int) -> list[_Option]:
    """Return the options that occur often enough. Readers look them up by name, so a name keeps its commonest meaning."""
    by_name: dict[str, _Option] = {}
    for option, count in Counter(options).most_common():
        if count >= min_count:
            by_name.setdefault(option.name, option)
    return list(by_name.values())


def _page_blocks(sections: Sequence[_Section], common: Sequence[_Option]) -> Iterator[str]:
    shared = _repeated((option for option in _all_options(sections) if option not in common), min_count=2)
    top, *subcommands = sections
    yield from _section_blocks(top, common, shared)
    if shared:
        yield "## Shared options"
        yield _option_block(shared)
    for section in subcommands:
        yield f"## {section.context.command_path}"
        yield from _section_blocks(section, common, shared)


def _section_blocks(section: _Section, common: Sequence[_Option], shared: Sequence[_Option]) -> Iterator[str]:
    if section.same_as:
        yield f"The same as {section.same_as}."
        return
    yield _help_block(
        section.context, [option for option in section.options if option not in (*common, *shared)]
    )
    links = {
        "[Shared options](#shared-options)": shared,
        "[Common options](README.md#common-options)": common,
    }
    for link, described in links.items():
        names = [code(option.name) for option in section.options if option in described]
        if names:
            yield f"{link}: {', '.join(names)}"


def _help_block(context: click.Context, options: Sequence[_Option]) -> str:
    """Return the output of `--help` with only the given options. Subcommands have their own sections."""
    command, formatter = context.command, context.make_formatter()
    command.format_usage(context, formatter)
    command.format_help_text(context, formatter)
    if options:
        with formatter.section("Options"):
            _write_options(formatter, options)
    command.format_epilog(context, formatter)
    return f"```text\n{formatter.getvalue()}```"


def _option_block(options: Sequence[_Option]) -> str:
    formatter = click.HelpFormatter(width=_WIDTH)
    _write_options(formatter, options)
    return f"```text\n{formatter.getvalue()}```"


def _write_options(formatter: click.HelpFormatter, options: Sequence[_Option]) -> None:
    formatter.write_dl([(option.usage, option.description) for option in options])
