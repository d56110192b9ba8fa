"""The simulator's handler for the errors that the product logs."""

import logging
import weakref

from tests.simulation.journal import Journal
from tests.simulation.simulation import LoggedErrors


def test_a_captured_record_keeps_no_object_of_the_run_alive():
    class DamagedError(Exception):
        pass

    journal, error = Journal(lambda: 0.0, None, None), DamagedError("k-0")
    record = logging.makeLogRecord(
        {"msg": "%s is damaged", "args": (error,), "exc_info": (DamagedError, error, None)}
    )
    reference = weakref.ref(error)
    del error
    LoggedErrors(journal).emit(record)
    assert reference() is None
    assert record.getMessage() == "k-0 is damaged"
    assert len(journal.violations) == 1
