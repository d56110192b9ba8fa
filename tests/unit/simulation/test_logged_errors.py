"""The simulator's handlers for the product's log."""

import logging
import weakref

import pytest
from tests.simulation.journal import Journal
from tests.simulation.product_log import captured_log

logger = logging.getLogger(__name__)


def test_a_captured_record_keeps_no_object_of_the_run_alive():
    class DamagedError(Exception):
        pass

    journal, error = Journal(lambda: 0.0), DamagedError("k-0")
    with captured_log(journal):
        logger.error("%s is damaged", error, exc_info=error)
    reference = weakref.ref(error)
    del error
    assert reference() is None
    assert [violation.rule for violation in journal.violations] == ["logged error"]


@pytest.mark.parametrize("show", [None, print])
def test_the_log_level_does_not_depend_on_the_trace(show):
    with captured_log(Journal(lambda: 0.0, show)):
        assert logger.isEnabledFor(logging.INFO)
        assert not logger.isEnabledFor(logging.DEBUG)
