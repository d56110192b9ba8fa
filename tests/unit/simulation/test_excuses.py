"""A fault excuses an error only in the place that it has hit."""

import errno
import logging
from types import SimpleNamespace

import pytest
from tests.simulation.fetch_errors import check_fetch_error
from tests.simulation.journal import Journal
from tests.simulation.product_log import LoggedErrors

from strandline_protocol.errors import ErrorCode

STORAGE_ERROR, OUT_OF_RANGE = ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.OFFSET_OUT_OF_RANGE


def is_excused(journal, error, *, broker=0, epoch=0, topic="t", offset=5, log_start=0):
    fetched = SimpleNamespace(topic=topic, partition=0, error=error, log_start=log_start)
    journal.violations.clear()
    check_fetch_error(journal, SimpleNamespace(broker=broker, epoch=epoch), offset, fetched)
    return not journal.violations


def test_a_disk_fault_excuses_its_broker_until_the_cluster_is_healthy():
    journal = Journal(lambda: 0.0)
    journal.causes.note_disk_fault(0)
    assert is_excused(journal, STORAGE_ERROR)
    assert not is_excused(journal, STORAGE_ERROR, broker=1)
    journal.causes.note_healthy()
    assert not is_excused(journal, STORAGE_ERROR)


def test_a_damaged_object_excuses_its_topic():
    journal = Journal(lambda: 0.0)
    journal.causes.damaged_objects.add("t")
    assert is_excused(journal, STORAGE_ERROR, broker=1)
    assert not is_excused(journal, STORAGE_ERROR, topic="q")


def test_a_deleted_object_excuses_a_deposed_leader():
    journal = Journal(lambda: 0.0)
    journal.causes.leader_epochs["t", 0] = 1
    assert not is_excused(journal, STORAGE_ERROR, epoch=0)
    journal.causes.deleted_objects.add(("t", 0))
    assert is_excused(journal, STORAGE_ERROR, epoch=0)
    assert not is_excused(journal, STORAGE_ERROR, epoch=1)


@pytest.mark.parametrize(("now", "expected"), [(29.0, False), (31.0, True), (51.0, False)])
def test_a_bucket_fault_excuses_only_a_long_wait(now, expected):
    journal = Journal(lambda: now)
    journal.causes.note_bucket_fault(["broker-0"], 0.0, 20.0)
    assert is_excused(journal, STORAGE_ERROR) is expected


def test_only_deleted_offsets_are_out_of_range():
    journal = Journal(lambda: 0.0)
    journal.delete_requests["t", 0] = 10
    assert is_excused(journal, OUT_OF_RANGE, offset=9, log_start=10)
    assert not is_excused(journal, OUT_OF_RANGE, offset=10, log_start=10)
    assert not is_excused(journal, OUT_OF_RANGE, offset=9, log_start=11)


def test_a_position_may_be_beyond_the_end_of_a_recreated_topic():
    journal = Journal(lambda: 0.0, deletable={"t"})
    journal.label("t", b"first")
    assert not is_excused(journal, OUT_OF_RANGE)
    journal.label("t", b"second")
    assert is_excused(journal, OUT_OF_RANGE)


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (OSError(errno.ENOSPC, "full"), True),
        (OSError(errno.EIO, "failed"), False),
        (FileNotFoundError(errno.ENOENT, "missing"), False),
        (TimeoutError(), False),
    ],
)
def test_a_full_disk_excuses_only_its_own_exception(error, expected):
    journal = Journal(lambda: 0.0)
    journal.causes.note_disk_fault(0, errno.ENOSPC)
    LoggedErrors(journal).emit(logging.makeLogRecord({"exc_info": (type(error), error, None)}))
    assert (not journal.violations) is expected
