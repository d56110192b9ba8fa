"""The log cleaner in a child process."""

import os
import subprocess
import sys
import threading
from dataclasses import replace
from pathlib import Path

import pytest
from tests.harness.log.cleaner_support import COMPACT, clean, keyed, prepare, run_inline
from tests.harness.log.support import NOW_MS, append
from tests.harness.log.transactions import end, visible, write

from strandline_broker.log.compaction.cleaner_worker import (
    ChildDied,
    ChildWorker,
    CleaningAborted,
    InlineWorker,
    Worker,
)
from strandline_broker.log.log import Log
from strandline_broker.log.segments.scan import CorruptBatch
from strandline_broker.seams.local_disk import LocalDisk


def test_a_child_process_cleans_transactions_like_the_inline_worker(tmp_path: Path) -> None:
    images = []
    for name, make in (("here", InlineWorker), ("child", ChildWorker)):
        disk = LocalDisk(tmp_path / name)
        log = Log.open(disk, "t-0", COMPACT, now_ms=NOW_MS, clean=False)
        write(log, 8, 0, b"k", b"aborted later")
        for number in range(30):
            write(log, 7, number, b"%d" % (number % 4), b"x" * 50)
            end(log, 7, committed=number % 3 > 0)
        log.roll(NOW_MS)
        end(log, 8)
        log.producers.settle_transactions(log.end_offset)
        worker: Worker = make(disk)
        clean(log, worker=worker)
        worker.close()
        assert b"k" not in {key for _, key, _ in visible(log)}
        images.append({name: disk.read_bytes(f"t-0/{name}") for name in disk.listdir("t-0")})
    assert images[0] == images[1]


class TestChildProcess:
    def test_it_does_what_the_worker_here_does(self, tmp_path: Path) -> None:
        images = []
        for name, make in (("here", InlineWorker), ("child", ChildWorker)):
            disk = LocalDisk(tmp_path / name)
            log = Log.open(disk, "t-0", COMPACT, now_ms=NOW_MS, clean=False)
            for number in range(60):
                append(
                    log,
                    keyed(
                        [(b"%d" % (number % 7), b"x" * 50), (b"long" * 20, None)], producer=(3, 0, 2 * number)
                    ),
                )
            worker: Worker = make(disk)
            outcome = clean(log, worker=worker)
            worker.close()
            assert outcome.bytes_freed > 0
            files = {name: disk.read_bytes(f"t-0/{name}") for name in disk.listdir("t-0")}
            images.append((outcome, files))
        assert images[0] == images[1]

    def test_its_failures_are_ours(self, tmp_path: Path) -> None:
        disk = LocalDisk(tmp_path)
        log = Log.open(disk, "t-0", COMPACT, now_ms=NOW_MS, clean=False)
        append(log, keyed([(b"a", b"1")]), keyed([(b"a", b"value")]))
        log.roll(NOW_MS)
        log.segments[0].file.pwrite(b"v4lue", log.segments[0].file.pread(999, 0).index(b"value"))
        worker = ChildWorker(disk)
        with pytest.raises(CorruptBatch, match="checksum"):
            run_inline(prepare(log, worker=worker))
        worker.close()
        disk.remove("t-0/00000000000000000000.log")
        worker = ChildWorker(disk)
        with pytest.raises(OSError, match="No such file"):
            run_inline(prepare(log, worker=worker))
        worker.close()

    def test_killed_by_somebody_it_is_a_failure_that_may_pass(self, tmp_path: Path) -> None:
        disk = LocalDisk(tmp_path)
        log = Log.open(disk, "t-0", COMPACT, now_ms=NOW_MS, clean=False)
        append(log, keyed([(b"a", b"1")]), keyed([(b"a", b"2")]))
        log.roll(NOW_MS)
        worker = ChildWorker(disk)
        steps = prepare(log, worker=worker).steps()
        work = steps.send(next(steps)())
        assert worker._process is not None
        worker._process.kill()
        worker._process.wait()
        with pytest.raises(ChildDied):
            work()
        steps.close()
        worker.close()

    def test_cancelled_it_ends_and_leaves_nothing(self, tmp_path: Path) -> None:
        disk = LocalDisk(tmp_path)
        log = Log.open(disk, "t-0", COMPACT, now_ms=NOW_MS, clean=False)
        append(log, keyed([(b"a", b"1")]), keyed([(b"a", b"2")]))
        log.roll(NOW_MS)
        worker = ChildWorker(disk)
        cleaning = prepare(log, worker=worker)
        steps = cleaning.steps()
        work = steps.send(next(steps)())
        disk.open("t-0/00000000000000000000.log.cleaned", create=True)
        cleaning.abort()
        with pytest.raises(CleaningAborted):
            work()
        steps.close()
        worker.close()
        assert not [name for name in disk.listdir("t-0") if name.endswith(".cleaned")]
        never = ChildWorker(disk)
        never.cancel()
        with pytest.raises(CleaningAborted):
            never.build(cleaning.job)
        never.close()

    def test_it_does_not_outlive_a_parent_that_was_killed(self, tmp_path: Path) -> None:
        """The parent dies while the child is busy; the child must not wait for the end of its work."""
        disk = LocalDisk(tmp_path)
        log = Log.open(disk, "t-0", replace(COMPACT, segment_bytes=1 << 20), now_ms=NOW_MS, clean=False)
        for number in range(300):
            append(log, keyed([(b"%d" % (number % 7), b"x" * 500)]))
        log.roll(NOW_MS)
        job = replace(prepare(log).job, max_bytes_per_second=20_000)
        program = (
            "import os, sys, threading\n"
            "from strandline_broker.log.compaction.cleaner_worker import ChildWorker\n"
            "from strandline_broker.log.compaction.cleaner_worker import Job\n"
            "from strandline_broker.log.compaction.cleaner_worker import SourceSegment\n"
            "from strandline_broker.seams.local_disk import LocalDisk\n"
            f"worker = ChildWorker(LocalDisk({str(tmp_path)!r}))\n"
            f"threading.Thread(target=worker.build, args=({job!r},), daemon=True).start()\n"
            "while worker._process is None: threading.Event().wait(0.001)\n"
            "print(worker._process.pid, flush=True)\n"
            "threading.Event().wait(60)\n"
        )
        with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True) as parent:
            assert parent.stdout is not None
            child = int(parent.stdout.readline())
            assert Path(f"/proc/{child}").exists()
            parent.kill()
            parent.wait()
        for _ in range(20_000):
            if not _runs(child):
                break
            os.sched_yield()
            threading.Event().wait(0.001)
        assert not _runs(child)


def _runs(pid: int) -> bool:
    """Whether a process runs; one that nobody waited for does not."""
    try:
        return ") Z " not in Path(f"/proc/{pid}/stat").read_text(encoding="utf-8")
    except FileNotFoundError, ProcessLookupError:
        return False
