"""The thread pool without futures."""

import threading

import pytest

from strandline_broker.seams.threads import SystemWorkers


def test_jobs_run_in_parallel_up_to_the_limit_and_all_finish_before_the_shutdown():
    workers, together, names = SystemWorkers("test", 3), threading.Barrier(3), []

    def job():
        together.wait(60)
        names.append(threading.current_thread().name)

    for _ in range(30):
        workers.submit(job)
    workers.shutdown()
    assert sorted(names) == [f"test_{number}" for number in range(3) for _ in range(10)]
    with pytest.raises(RuntimeError, match="shut down"):
        workers.submit(job)


def test_a_thread_survives_a_failed_job_and_wakes_for_every_later_one(caplog):
    workers, done = SystemWorkers("test", 1), threading.Semaphore(0)
    workers.submit(lambda: 1 / 0)
    for _ in range(20):
        workers.submit(done.release)
        assert done.acquire(timeout=60)
    workers.shutdown()
    assert "ZeroDivisionError" in caplog.text
