"""The queue of a log's file changes."""

import errno

import pytest

from strandline_broker.log.disk.changes import FileChanges


@pytest.mark.parametrize("job_fails", [False, True])
def test_a_cancellation_during_a_step_is_kept_and_skips_later_steps(*, job_fails: bool) -> None:
    changes = FileChanges()
    changes.schedule = lambda: None
    cancellation = OSError(errno.ECANCELED, "abandoned")

    def job() -> None:
        changes.error = cancellation  # as `cancel` does from another thread
        if job_fails:
            raise OSError(errno.EIO, "failed")

    changes.add(job)
    changes.add(lambda: pytest.fail("a step ran after the cancellation"))
    changes.run(changes.added)
    assert changes.error is cancellation
