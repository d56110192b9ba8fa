"""`strandline transactions`: lists, describes and aborts transactions."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Any, Final

import click

from strandline_broker.wire.append_mirrored import MIRRORED_PRODUCER_BIT
from strandline_cli.client.admin import protocol_admin
from strandline_cli.client.admin import transactions as queries
from strandline_cli.client.connection import (
    TIMEOUT_S,
    Target,
    check_name,
    cluster_options,
    find_topic,
    names_of,
)
from strandline_cli.client.denials import needs
from strandline_cli.client.positions import list_offsets
from strandline_cli.commands.words import Commands
from strandline_cli.output import (
    WIDE,
    confirm,
    output_option,
    plural,
    print_object,
    print_table,
    printable,
    warn,
    yes_option,
)
from strandline_cluster.validation.quantity import format_time

_OFFLINE: Final = (
    "partitions of __transaction_state are offline, so some transactional ids have no coordinator"
)
_MAY_BE_HIDDEN: Final = (
    "also appears to hang if you may not describe its transactional id, or if its coordinator is offline and you may "
    "not describe the topic __transaction_state"
)


@click.group(cls=Commands, default="list")
def transactions() -> None:
    """List, describe and abort transactions.

    Without a subcommand this lists transactional ids, with the options of `list`: strandline transactions --hanging.
    """


@transactions.command("list")
@click.option(
    "-t",
    "--topic",
    shell_complete=names_of("topics"),
    help="List the open transactions in this topic instead.",
)
@click.option("--hanging", is_flag=True, help="List the open transactions that no coordinator will complete.")
@output_option
@cluster_options
@needs(topic="Read")
def list_(topic: str | None, hanging: bool, output: str, target: Target) -> None:
    """List the transactional ids with the state of their latest transaction."""
    check_name("topic", topic)
    if queries.has_offline_coordinator(target.admin()):
        warn(_OFFLINE)
    if topic is not None or hanging:
        _list_writes(target, topic, output, hanging=hanging)
        return
    with protocol_admin.connect(target) as admin:
        found = queries.describe_transactions(admin, queries.list_ids(admin))
    if print_object(output, {"items": list(map(_object, found))}, map(_name, found)):
        return
    if not found:
        click.echo("no transactional ids", err=True)
        return
    columns = (
        "TRANSACTIONAL-ID",
        "STATE",
        "OPEN-FOR",
        "TOPICS",
        "PRODUCER",
        "EPOCH",
        "COORDINATOR",
        "TIMEOUT",
    )
    rows = [
        (
            *(transaction.transactional_id, transaction.state, _open_for(transaction)),
            ",".join(dict.fromkeys(name for name, _ in transaction.partitions)) or None,
            *(
                transaction.producer_id,
                transaction.producer_epoch,
                transaction.coordinator,
                f"{transaction.timeout_ms / 1000:g}s",
            ),
        )
        for transaction in found
    ]
    width = None if output == WIDE else 4
    print_table(columns[:width], [row[:width] for row in rows])


def _list_writes(target: Target, topic: str | None, output: str, *, hanging: bool) -> None:
    admin = target.admin()
    if topic is not None:
        find_topic(admin, topic)
    leaders = {
        (name, number): partition.leader
        for name, metadata in admin.list_topics(timeout=TIMEOUT_S).topics.items()
        for number, partition in metadata.partitions.items()
        if topic in (None, name)
    }
    if offline := sorted(f"{name}-{number}" for (name, number), leader in leaders.items() if leader < 0):
        warn(f"the list omits {plural(len(offline), 'partition')} without a leader, such as {offline[0]}")
    online = [position for position, leader in leaders.items() if leader >= 0]
    # Only a partition whose last stable offset lags has an open transaction.
    stable = list_offsets(admin, online, "latest", committed=True)
    blocked = [
        position for position, end in list_offsets(admin, stable, "latest").items() if stable[position] < end
    ]
    with protocol_admin.connect(target) as protocol:
        found = [
            write
            for write in queries.open_writes(protocol, blocked)
            if not (hanging and write.transactional_id)
        ]
    items = [
        {
            "topic": write.partition[0],
            "partition": write.partition[1],
            "startOffset": write.start_offset,
            "producerId": write.producer_id,
            "transactionalId": write.transactional_id,
        }
        for write in found
    ]
    names = (f"transaction/{write.transactional_id}" for write in found if write.transactional_id)
    if print_object(output, {"items": items}, dict.fromkeys(names)):
        return
    if items:
        columns = ("TOPIC", "PARTITION", "START-OFFSET", "PRODUCER", "TRANSACTIONAL-ID")
        print_table(columns, [item.values() for item in items])
        if any(not write.transactional_id and write.producer_id < MIRRORED_PRODUCER_BIT for write in found):
            warn(f"a transaction {_MAY_BE_HIDDEN}")
        if copied := sorted(
            {write.partition[0] for write in found if write.producer_id >= MIRRORED_PRODUCER_BIT}
        ):
            warn(
                f"a Mirror has copied the transactions in {', '.join(copied)}. Only the source or a promotion ends them; "
                "see strandline mirror status"
            )
    else:
        click.echo(f"no {'hanging' if hanging else 'open'} transactions", err=True)


@transactions.command()
@click.argument("ids", nargs=-1, required=True, metavar="TRANSACTIONAL_ID...")
@output_option
@cluster_options
def describe(ids: Sequence[str], output: str, target: Target) -> None:
    """Show the state, producer and partitions of transactional ids."""
    wanted = _ids(ids)
    with protocol_admin.connect(target) as admin:
        found = queries.describe_transactions(admin, wanted)
    items = list(map(_object, found))
    if print_object(output, items[0] if len(ids) == 1 else {"items": items}, map(_name, found)):
        return
    for transaction in found:
        since = (
            ""
            if transaction.start_ms is None
            else f" since {format_time(transaction.start_ms)} ({_open_for(transaction)})"
        )
        click.echo(
            f"transaction {printable(transaction.transactional_id)}: {transaction.state}{since}, "
            f"producer {transaction.producer_id}, epoch {transaction.producer_epoch}, "
            f"coordinator {transaction.coordinator}, timeout {transaction.timeout_ms / 1000:g}s"
        )
        if transaction.partitions:
            print_table(("TOPIC", "PARTITION"), transaction.partitions)


@transactions.command()
@click.argument("name", required=False, metavar="[TRANSACTIONAL_ID]")
@click.option("-t", "--topic", shell_complete=names_of("topics"), help="Topic of a hanging transaction.")
@click.option("-p", "--partition", type=click.IntRange(0), help="Partition of a hanging transaction.")
@click.option("--start-offset", type=click.IntRange(0), help="First offset of a hanging transaction.")
@yes_option
@cluster_options
@needs(transactional_id="Write", topic="Read", cluster="Alter")
def abort(
    name: str | None,
    topic: str | None,
    partition: int | None,
    start_offset: int | None,
    yes: bool,
    target: Target,
) -> None:
    """Abort the open transaction of a transactional id, and fence its producer.

    A hanging transaction has no transactional id. Name it with the values that `transactions list --hanging` shows.
    """
    check_name("topic", topic)
    if name is not None and (topic, partition, start_offset) == (None, None, None):
        _abort_id(target, _ids([name])[0], yes=yes)
    elif name is None and topic is not None and partition is not None and start_offset is not None:
        _abort_hanging(target, topic, partition, start_offset, yes=yes)
    else:
        raise click.UsageError("name either a TRANSACTIONAL_ID, or --topic, --partition and --start-offset")


def _abort_id(target: Target, name: str, *, yes: bool) -> None:
    with protocol_admin.connect(target) as admin:
        (found,) = queries.describe_transactions(admin, [name])
        if found.state != "Ongoing":
            raise click.ClickException(
                f"{name} has no transaction that can be aborted; its state is {found.state}"
            )
        topics = ", ".join(dict.fromkeys(topic for topic, _ in found.partitions))
        warn(
            f"this discards the transaction's records in {topics}, and its producer fails until it is restarted"
        )
        confirm("Abort the transaction?", yes=yes)
        if not queries.begin_abort(admin, found):
            raise click.ClickException(
                f"the transaction of {name} has ended meanwhile, and may have been committed; "
                "check its records and its producer"
            )
    queries.fence(target, found)
    click.echo(f"{printable(_name(found))} aborted")


def _abort_hanging(target: Target, topic: str, partition: int, start_offset: int, *, yes: bool) -> None:
    first = target.admin()
    if partition not in {info.id for info in find_topic(first, topic).partitions}:
        raise click.ClickException(f"{topic} has no partition {partition}")
    if queries.has_offline_coordinator(first):
        raise click.ClickException(
            f"{_OFFLINE}; bring them back first, because this transaction may be committed"
        )
    with protocol_admin.connect(target) as admin:
        writes = queries.open_writes(admin, [(topic, partition)])
        found = next((write for write in writes if write.start_offset == start_offset), None)
        if found is None:
            raise click.ClickException(
                f"no open transaction starts at offset {start_offset} of {topic}-{partition}; list them with: "
                f"strandline transactions --topic {topic}"
            )
        if found.transactional_id is not None:
            # An abort in one partition would break atomicity if the producer committed afterwards.
            raise click.ClickException(
                "this transaction does not hang; abort it in all its partitions with: "
                f"strandline transactions abort {found.transactional_id}"
            )
        warn(
            f"this discards the records of producer {found.producer_id} in {topic}-{partition} from offset "
            f"{start_offset}. A transaction {_MAY_BE_HIDDEN}"
        )
        confirm("Abort the transaction?", yes=yes)
        queries.abort_write(admin, found)
    click.echo(f"transaction at offset {start_offset} of {topic}-{partition} aborted")


def _ids(words: Sequence[str]) -> list[str]:
    ids = list(dict.fromkeys(word.removeprefix("transaction/") for word in words))
    for name in ids:
        check_name("transaction", name)
    return ids


def _name(transaction: queries.Transaction) -> str:
    return f"transaction/{transaction.transactional_id}"


def _open_for(transaction: queries.Transaction) -> str | None:
    return (
        None if transaction.start_ms is None else f"{max(0, int(time.time() - transaction.start_ms / 1000))}s"
    )


def _object(transaction: queries.Transaction) -> dict[str, Any]:
    return {
        "transactionalId": transaction.transactional_id,
        "state": transaction.state,
        "producerId": transaction.producer_id,
        "producerEpoch": transaction.producer_epoch,
        "coordinator": transaction.coordinator,
        "timeoutMs": transaction.timeout_ms,
        "startTimeMs": transaction.start_ms,
        "partitions": [{"topic": topic, "partition": number} for topic, number in transaction.partitions],
    }
