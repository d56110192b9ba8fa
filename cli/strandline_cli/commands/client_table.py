"""Prints rows of the client history, for `strandline clients`, `topics describe` and the preview of a deletion."""

from collections.abc import Sequence
from typing import Final

import click

from strandline_cli.client.admin.clients import ClientRow, TopicClients
from strandline_cli.output import print_table, printable, warn
from strandline_client.text import short_age
from strandline_cluster.reports.wording import first_names
from strandline_cluster.validation.quantity import size

_COLUMNS: Final = ("ROLE", "PRINCIPAL", "LISTENER", "SOFTWARE", "RATE", "LAST-SEEN", "CLIENT-ID", "ADDRESS")
_OVERFLOW: Final = "(others)"
_MAX_DESCRIBED: Final = 10
_MAX_WARNED: Final = 5
_WEEK_MS: Final = 7 * 86_400_000


def _cells(row: ClientRow, *, is_wide: bool) -> tuple[str | None, ...]:
    client, activity = row.client, row.activity
    return (
        client.role.value,
        client.principal or _OVERFLOW,
        client.listener,
        client.software or None,
        f"{size(round(row.rate))}/s" if round(row.rate) else None,
        short_age(row.age_ms),
        _names(activity.client_ids, is_wide=is_wide),
        _names(activity.addresses, is_wide=is_wide),
    )


def _names(names: Sequence[str], *, is_wide: bool) -> str | None:
    """Return all recent names, or only the last one with a sign that there are more."""
    shown = names if is_wide or len(names) <= 1 else (names[0], "...")
    return ",".join(shown) or None


def print_rows(rows: Sequence[ClientRow], *, is_wide: bool) -> None:
    """Print rows with their topics."""
    print_table(("TOPIC", *_COLUMNS), [(row.topic, *_cells(row, is_wide=is_wide)) for row in rows])


def print_topic_clients(name: str, clients: TopicClients) -> None:
    """Print the section of a topic's description."""
    if clients.rows:
        print_table(_COLUMNS, [_cells(row, is_wide=False) for row in clients.rows[:_MAX_DESCRIBED]])
    if len(clients.rows) > _MAX_DESCRIBED:
        click.echo(f"and {len(clients.rows) - _MAX_DESCRIBED} more; see: strandline clients --topic {name}")
    if clients.problem is not None:
        click.echo(printable(f"{'further ' if clients.rows else ''}clients are unknown: {clients.problem}"))
    elif not clients.rows:
        click.echo("no known clients")


def warn_about_recent_clients(name: str, clients: TopicClients) -> bool:
    """Name the clients that have used a topic in the last week, and return whether there are any."""
    recent = [_describe(row) for row in clients.rows if row.age_ms <= _WEEK_MS]
    if recent:
        warn(f"topic/{name} had clients in the last 7 days: {first_names(recent, _MAX_WARNED)}")
    if clients.problem is not None:
        warn(f"topic/{name} may have clients that are unknown: {clients.problem}")
    return bool(recent)


def _describe(row: ClientRow) -> str:
    names = (row.client.principal or _OVERFLOW, *row.activity.client_ids[:1])
    return f"{' as '.join(names)} ({row.client.role.value}, {short_age(row.age_ms)} ago)"
