"""Helpers that write, end and read transactions in a log."""

from tests.harness.log.cleaner_support import batches_of, contents, keyed
from tests.harness.log.support import NOW_MS

from strandline_broker.log.log import Log
from strandline_broker.log.state.transactions import ALL_SETTLED


def end(log: Log, producer_id: int, *, committed: bool = False) -> None:
    log.stage_marker(
        0,
        NOW_MS,
        producer_id=producer_id,
        producer_epoch=0,
        coordinator_epoch=1,
        committed=committed,
        transaction_version=1,
    )
    log.write_staged()


def aborted(log: Log, start: int = 0, stop: int = ALL_SETTLED) -> list[tuple[int, int, int]]:
    """Return (producer id, first offset, offset of the marker)."""
    return [one[:3] for one in log.aborted_transactions(start, stop)]


def write(log: Log, producer_id: int, sequence: int, key: bytes, value: bytes | None) -> None:
    """Append one record of a transaction."""
    verification = log.producers.verify(producer_id, 0, sequence, bumps_epoch=False)
    batch = keyed([(key, value)], producer=(producer_id, 0, sequence), transactional=True)
    log.stage(memoryview(batch), 0, NOW_MS, None, verification)
    log.write_staged()


def visible(log: Log) -> list[tuple[int, bytes | None, bytes | None]]:
    """Return the records that a `read_committed` consumer delivers after filtering out aborted ones."""
    ends = log.aborted_transactions(0, log.end_offset)
    found = []
    for header, _ in batches_of(log):
        hidden = any(
            one.producer_id == header.producer_id and one.first_offset <= header.base_offset < one.last_offset
            for one in ends
        )
        if not header.is_control and not (header.is_transactional and hidden):
            found += [
                (record.offset, record.key, record.value)
                for record in contents(log)
                if header.base_offset <= record.offset <= header.last_offset
            ]
    return found
