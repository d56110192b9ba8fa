"""`strandline transactions`: lists, describes and aborts transactions.

An open transaction blocks the `read_committed` consumers of every partition that it has written to. These commands help
an administrator to find such a transaction and to end it.

A cluster has two views of a transaction:

- The *coordinator* is the broker that decides whether the transaction commits. It knows the transaction by the
  producer's transactional id, and reports it as a `Transaction`.
- The leader of a partition knows only that some producer has written records that are neither committed nor aborted.
  That is an *open write*, reported as an `OpenWrite`.

Normally each open write belongs to a coordinator's transaction, and `abort TRANSACTIONAL_ID` ends it in all partitions.
An open write *hangs* if no coordinator knows of it, so that no commit, abort or timeout will ever end it. `list
--hanging` finds such writes, and `abort --topic --partition --start-offset` aborts one at the partition's leader.
"""

import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import click

from strandline_cli.client.admin import protocol_admin
from strandline_cli.client.admin import transactions as queries
from strandline_cli.client.admin.transactions import OpenWrite, Transaction
from strandline_cli.client.completion import names_of
from strandline_cli.client.connection import Target
from strandline_cli.client.denials import needs
from strandline_cli.client.lookups import all_topics, find_topic
from strandline_cli.client.name_arguments import check_name
from strandline_cli.client.options import cluster_options
from strandline_cli.client.positions import Partition, list_offsets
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
    warn_each,
    yes_option,
)
from strandline_cluster.validation.quantity import format_time
from strandline_protocol.append_mirrored import MIRRORED_PRODUCER_BIT

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

_COLUMNS: Final = ("TRANSACTIONAL-ID", "STATE", "OPEN-FOR", "TOPICS")
_WIDE_COLUMNS: Final = (*_COLUMNS, "PRODUCER", "EPOCH", "COORDINATOR", "TIMEOUT")
_WRITE_COLUMNS: Final = ("TOPIC", "PARTITION", "START-OFFSET", "PRODUCER", "TRANSACTIONAL-ID")
_COORDINATORS_OFFLINE: Final = (
    "partitions of __transaction_state are offline, so some transactional ids have no coordinator"
)
# The end of a warning that begins with "a transaction". The command infers that a write hangs from not finding its
# transactional id, and missing permissions can hide an id that exists.
_FALSE_HANG_CAVEAT: Final = (
    "also appears to hang if you may not describe its transactional id, or if its coordinator is offline and you may "
    "not describe the topic __transaction_state"
)


@dataclass(frozen=True, slots=True)
class _SearchedPartitions:
    """The partitions to search for open writes. An offline partition has no leader that could report them."""

    online: list[Partition]
    offline: list[Partition]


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
        warn(_COORDINATORS_OFFLINE)
    if topic is None and not hanging:
        _print_transactions(_read_all_transactions(target), output)
        return
    admin = target.admin()
    partitions = _read_partitions(admin, topic)
    _warn_about_offline(partitions.offline)
    writes = _read_open_writes(target, admin, partitions.online)
    if hanging:
        writes = [write for write in writes if not write.transactional_id]
    _print_writes(writes, output, if_empty="no hanging transactions" if hanging else "no open transactions")


@transactions.command()
@click.argument("ids", nargs=-1, required=True, metavar="TRANSACTIONAL_ID...")
@output_option
@cluster_options
def describe(ids: Sequence[str], output: str, target: Target) -> None:
    """Show the state, producer and partitions of transactional ids."""
    transactional_ids = list(dict.fromkeys(map(_parse_id, ids)))
    with protocol_admin.connect(target) as admin:
        descriptions = queries.describe_transactions(admin, transactional_ids)
    _print_details(descriptions, output, as_list=len(ids) > 1)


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
        _abort_by_id(target, _parse_id(name), yes=yes)
    elif name is None and topic is not None and partition is not None and start_offset is not None:
        _abort_hanging(target, topic, partition, start_offset, yes=yes)
    else:
        raise click.UsageError("name either a TRANSACTIONAL_ID, or --topic, --partition and --start-offset")


def _parse_id(argument: str) -> str:
    """Return the transactional id in `ID`, or in `transaction/ID` as `-o name` prints it."""
    transactional_id = argument.removeprefix("transaction/")
    check_name("transaction", transactional_id)
    return transactional_id


# -- requests ----------------------------------------------------------------------------------------------------------


def _read_all_transactions(target: Target) -> list[Transaction]:
    with protocol_admin.connect(target) as admin:
        return queries.list_transactions(admin)


def _read_partitions(admin: AdminClient, only_topic: str | None) -> _SearchedPartitions:
    """Return the partitions of all topics, or of `only_topic`. Raises ClickException if that topic does not exist."""
    if only_topic is not None:
        find_topic(admin, only_topic)
    online, offline = [], []
    for topic, metadata in all_topics(admin).items():
        if only_topic is not None and topic != only_topic:
            continue
        for index, partition in metadata.partitions.items():
            if partition.leader >= 0:
                online.append((topic, index))
            else:
                offline.append((topic, index))
    return _SearchedPartitions(online, offline)


def _read_open_writes(target: Target, admin: AdminClient, partitions: Sequence[Partition]) -> list[OpenWrite]:
    """Return the open writes in these partitions, each with its transactional id if a coordinator knows it."""
    # An open write keeps a partition's last stable offset below its end offset. A partition in which the two are equal
    # has no open write, so only the other partitions are asked for their producers.
    stable_offsets = list_offsets(admin, partitions, "latest", committed=True)
    end_offsets = list_offsets(admin, stable_offsets.keys(), "latest")
    blocked = [partition for partition, end in end_offsets.items() if stable_offsets[partition] < end]
    with protocol_admin.connect(target) as protocol:
        return queries.open_writes(protocol, blocked)


# -- aborts ------------------------------------------------------------------------------------------------------------


def _abort_by_id(target: Target, transactional_id: str, *, yes: bool) -> None:
    """Abort a transaction in all its partitions, through its coordinator, after the user confirms.

    The producer is also *fenced*: its epoch becomes outdated, so the brokers reject its requests until it restarts.
    """
    with protocol_admin.connect(target) as admin:
        (transaction,) = queries.describe_transactions(admin, [transactional_id])
        _require_ongoing(transaction)
        topics = ", ".join(_topics_of(transaction))
        warn(
            f"this discards the transaction's records in {topics}, and its producer fails until it is restarted"
        )
        confirm("Abort the transaction?", yes=yes)
        # The producer kept running while the prompt waited, so the transaction that the user saw may have ended.
        if not queries.begin_abort(admin, transaction):
            raise click.ClickException(
                f"the transaction of {transactional_id} has ended meanwhile, and may have been committed; "
                "check its records and its producer"
            )
    queries.fence(target, transaction)
    click.echo(f"{printable(_resource_name(transaction))} aborted")


def _abort_hanging(target: Target, topic: str, partition: int, start_offset: int, *, yes: bool) -> None:
    """Abort a hanging write in one partition, through the partition's leader."""
    _require_partition_and_coordinators(target.admin(), topic, partition)
    with protocol_admin.connect(target) as admin:
        writes = queries.open_writes(admin, [(topic, partition)])
        write = _choose_hanging_write(writes, topic, partition, start_offset)
        warn(
            f"this discards the records of producer {write.producer_id} in {topic}-{partition} from offset "
            f"{start_offset}. A transaction {_FALSE_HANG_CAVEAT}"
        )
        confirm("Abort the transaction?", yes=yes)
        queries.abort_write(admin, write)
    click.echo(f"transaction at offset {start_offset} of {topic}-{partition} aborted")


def _require_ongoing(transaction: Transaction) -> None:
    if transaction.state != "Ongoing":
        raise click.ClickException(
            f"{transaction.transactional_id} has no transaction that can be aborted; its state is {transaction.state}"
        )


def _require_partition_and_coordinators(admin: AdminClient, topic: str, partition: int) -> None:
    """Raise ClickException unless the partition exists and no coordinator is offline.

    While a coordinator is offline, its transactions look like hanging ones. Aborting one of them could discard records
    that the coordinator has already decided to commit.
    """
    if partition not in {info.id for info in find_topic(admin, topic).partitions}:
        raise click.ClickException(f"{topic} has no partition {partition}")
    if queries.has_offline_coordinator(admin):
        raise click.ClickException(
            f"{_COORDINATORS_OFFLINE}; bring them back first, because this transaction may be committed"
        )


def _choose_hanging_write(
    writes: Sequence[OpenWrite], topic: str, partition: int, start_offset: int
) -> OpenWrite:
    """Return the write that starts at `start_offset`. Raises ClickException unless it exists and hangs."""
    write = next((write for write in writes if write.start_offset == start_offset), None)
    if write is None:
        raise click.ClickException(
            f"no open transaction starts at offset {start_offset} of {topic}-{partition}; list them with: "
            f"strandline transactions --topic {topic}"
        )
    if write.transactional_id is not None:
        # An abort in one partition would break atomicity if the producer committed afterwards.
        raise click.ClickException(
            "this transaction does not hang; abort it in all its partitions with: "
            f"strandline transactions abort {write.transactional_id}"
        )
    return write


# -- output of transactions --------------------------------------------------------------------------------------------


def _print_transactions(descriptions: Sequence[Transaction], output: str) -> None:
    document = {"items": [_transaction_json(transaction) for transaction in descriptions]}
    if print_object(output, document, map(_resource_name, descriptions)):
        return
    if not descriptions:
        click.echo("no transactional ids", err=True)
    elif output == WIDE:
        print_table(_WIDE_COLUMNS, map(_wide_row, descriptions))
    else:
        print_table(_COLUMNS, map(_row, descriptions))


def _print_details(descriptions: Sequence[Transaction], output: str, *, as_list: bool) -> None:
    items = [_transaction_json(transaction) for transaction in descriptions]
    if print_object(output, {"items": items} if as_list else items[0], map(_resource_name, descriptions)):
        return
    for transaction in descriptions:
        click.echo(_headline(transaction))
        if transaction.partitions:
            print_table(("TOPIC", "PARTITION"), transaction.partitions)


def _row(transaction: Transaction) -> list[object]:
    open_for = "-" if transaction.start_ms is None else _time_since(transaction.start_ms)
    topics = ",".join(_topics_of(transaction)) or "-"
    return [transaction.transactional_id, transaction.state, open_for, topics]


def _wide_row(transaction: Transaction) -> list[object]:
    return [
        *_row(transaction),
        transaction.producer_id,
        transaction.producer_epoch,
        transaction.coordinator,
        f"{transaction.timeout_ms / 1000:g}s",
    ]


def _headline(transaction: Transaction) -> str:
    state = transaction.state
    if transaction.start_ms is not None:
        state += f" since {format_time(transaction.start_ms)} ({_time_since(transaction.start_ms)})"
    return (
        f"transaction {printable(transaction.transactional_id)}: {state}, "
        f"producer {transaction.producer_id}, epoch {transaction.producer_epoch}, "
        f"coordinator {transaction.coordinator}, timeout {transaction.timeout_ms / 1000:g}s"
    )


def _time_since(start_ms: int) -> str:
    elapsed_s = int(time.time() - start_ms / 1000)
    return f"{max(0, elapsed_s)}s"  # The coordinator's clock may be ahead of this machine's.


def _topics_of(transaction: Transaction) -> list[str]:
    return sorted({topic for topic, _ in transaction.partitions})


def _resource_name(transaction: Transaction) -> str:
    return f"transaction/{transaction.transactional_id}"


def _transaction_json(transaction: Transaction) -> dict[str, object]:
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


# -- output of open writes ---------------------------------------------------------------------------------------------


def _print_writes(writes: Sequence[OpenWrite], output: str, *, if_empty: str) -> None:
    """Print open writes in the format `output`. `if_empty` is the message that replaces an empty table."""
    names = [f"transaction/{write.transactional_id}" for write in writes if write.transactional_id]
    if print_object(output, {"items": [_write_json(write) for write in writes]}, dict.fromkeys(names)):
        return
    if not writes:
        click.echo(if_empty, err=True)
        return
    rows = [
        (*write.partition, write.start_offset, write.producer_id, write.transactional_id) for write in writes
    ]
    print_table(_WRITE_COLUMNS, rows)
    warn_each(_caveats(writes))


def _caveats(writes: Sequence[OpenWrite]) -> Iterator[str]:
    """Yield the reasons why a write without a transactional id may not hang after all."""
    if any(not write.transactional_id and not _is_mirrored(write) for write in writes):
        yield f"a transaction {_FALSE_HANG_CAVEAT}"
    if mirrored_partitions := [write.partition for write in writes if _is_mirrored(write)]:
        topics = ", ".join(sorted({topic for topic, _ in mirrored_partitions}))
        yield (
            f"a Mirror has copied the transactions in {topics}. Only the source or a promotion ends them; "
            "see strandline mirror status"
        )


def _is_mirrored(write: OpenWrite) -> bool:
    """Return whether a Mirror copied the write from another cluster.

    Such a write has no transactional id here, but does not hang, because its coordinator runs in the other cluster. A
    copied producer id is recognized by `MIRRORED_PRODUCER_BIT`.
    """
    return write.producer_id >= MIRRORED_PRODUCER_BIT


def _warn_about_offline(partitions: Sequence[Partition]) -> None:
    if partitions:
        example = min(f"{topic}-{index}" for topic, index in partitions)
        warn(f"the list omits {plural(len(partitions), 'partition')} without a leader, such as {example}")


def _write_json(write: OpenWrite) -> dict[str, object]:
    topic, index = write.partition
    return {
        "topic": topic,
        "partition": index,
        "startOffset": write.start_offset,
        "producerId": write.producer_id,
        "transactionalId": write.transactional_id,
    }
