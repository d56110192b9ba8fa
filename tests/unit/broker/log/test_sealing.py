"""What tiering can free of a log with a hold or an open transaction."""

from tests.harness.log.support import NOW_MS, make_batch
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.config import LogConfig
from strandline_broker.log.housekeeping.sealing import LocalBytes, measure_log
from strandline_broker.log.log import Log
from strandline_broker.server.disk_space import _filled_by
from strandline_protocol.fetch_tags import NO_GUARD


def tiered_log(*, transaction_from: int | None = None) -> Log:
    """Return a log of four equal segments, of which the first is in the bucket. A transaction may be open."""
    log = Log.open(SimDisk(), "t-0", LogConfig(), now_ms=NOW_MS, clean=False)
    tier = log.start_tiering()
    for number in range(4):
        log.seal(NOW_MS)
        if number == transaction_from:
            verification = log.producers.verify(7, 0, 0, bumps_epoch=False)
            log.stage(
                memoryview(make_batch(producer=(7, 0, 0), transactional=True)), 0, NOW_MS, None, verification
            )
        else:
            log.stage(memoryview(make_batch()), 0, NOW_MS, None, None)
        log.write_staged()
    tier.raise_tiered_through(log.segments[1].base_offset)
    return log


def test_an_open_transaction_blocks_its_segment_and_all_later_ones() -> None:
    log = tiered_log(transaction_from=2)
    size = log.active.size
    measured = measure_log(log)
    assert measured == LocalBytes(log, released=size, backlog=2 * size, active=size, blocked=2 * size)
    causes = [_filled_by([measured], wanted_bytes=count * size) for count in (2, 3, 5)]
    assert causes == ["backlog", "transactions", "local"]


def test_no_upload_frees_the_segments_from_a_hold_on() -> None:
    log = tiered_log()
    second = log.segments[1].base_offset
    assert log.tier is not None
    log.tier.raise_tiered_through(log.active.base_offset)
    log.boundaries.set_guard(NO_GUARD._replace(ranges=((second, second + 1),)))
    assert measure_log(log) == LocalBytes(log, released=log.active.size)
