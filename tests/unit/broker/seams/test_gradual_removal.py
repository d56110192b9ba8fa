"""A large file is freed in paced steps, and only if no reader can notice."""

import fcntl
import os
import socket
from contextlib import closing
from types import SimpleNamespace

import pytest

from strandline_broker.seams import local_disk, shrinking
from strandline_broker.seams.local_disk import LocalDisk
from strandline_broker.seams.shrinking import STEP_BYTES

pytestmark = pytest.mark.skipif(STEP_BYTES > 2 << 20, reason="the files would be too large with these pages")

SIZE = 3 * STEP_BYTES + 100
STEPS = [3 * STEP_BYTES, 2 * STEP_BYTES, STEP_BYTES, 0]


class Machine:
    """A clock that only pauses advance, the free space, and the sizes to which files were truncated."""

    def __init__(self):
        self.now_s = 0.0
        self.free_percent = 50
        self.sizes = []

    def monotonic(self):
        return self.now_s

    def sleep(self, seconds):
        self.now_s += seconds


@pytest.fixture
def machine(monkeypatch):
    machine, truncate = Machine(), os.ftruncate

    def recorded(fd, size):
        machine.sizes.append(size)
        truncate(fd, size)

    monkeypatch.setattr(shrinking, "time", machine)
    monkeypatch.setattr(local_disk, "time", machine)
    monkeypatch.setattr(os, "ftruncate", recorded)
    monkeypatch.setattr(
        os, "fstatvfs", lambda _: SimpleNamespace(f_bavail=machine.free_percent, f_blocks=100)
    )
    return machine


@pytest.fixture
def segment(tmp_path):
    path = tmp_path / "segment"
    path.write_bytes(b"x" * SIZE)
    with path.open("r+b") as file:
        try:
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        except AttributeError, OSError:
            pytest.skip("this file system has no leases")
    yield path
    path.unlink(missing_ok=True)


def removal(path):
    return LocalDisk(path.parent).gradual_removal(path.name)


@pytest.mark.parametrize(
    ("waited_s", "free_percent", "paused_s"),
    [(0, 50, 0.24), (1.5, 50, 0.06), (2, 50, 0), (0, 9, 0)],
    ids=["idle", "backlog", "overdue", "disk nearly full"],
)
def test_blocks_are_freed_in_steps_with_pauses_unless_that_delays_them(
    segment, machine, waited_s, free_percent, paused_s
):
    remove = removal(segment)
    machine.now_s, machine.free_percent = waited_s, free_percent
    remove()
    assert machine.sizes == STEPS
    assert machine.now_s == pytest.approx(waited_s + paused_s, abs=0.005)
    assert not segment.exists()


def test_an_open_file_stays_complete(segment, machine):
    with segment.open("rb") as reader:
        removal(segment)()
        assert len(reader.read()) == SIZE
    assert not segment.exists()


def test_a_hard_link_stays_complete(segment, machine):
    backup = segment.with_name("backup")
    backup.hardlink_to(segment)
    removal(segment)()
    assert not segment.exists()
    assert backup.stat().st_size == SIZE
    backup.unlink()


def test_the_target_of_a_symbolic_link_stays_complete(segment, machine):
    link = segment.with_name("link")
    link.symlink_to(segment)
    removal(link)()
    assert not link.is_symlink()
    assert segment.stat().st_size == SIZE


def test_records_in_a_socket_buffer_stay_intact(segment, machine):
    sender, receiver = socket.socketpair()
    with closing(sender), closing(receiver):
        with segment.open("rb") as file:
            sent = sum(os.sendfile(sender.fileno(), file.fileno(), size - 50, 100) for size in STEPS[:-1])
        removal(segment)()
        assert machine.sizes == STEPS
        assert receiver.recv(sent, socket.MSG_WAITALL) == b"x" * 300


def test_a_file_is_removed_although_it_cannot_be_truncated(segment, machine, monkeypatch):
    def fail(fd, size):
        raise OSError("no space")

    monkeypatch.setattr(os, "ftruncate", fail)
    removal(segment)()
    assert not segment.exists()


def test_a_small_or_missing_file_causes_no_pause(tmp_path, machine):
    (tmp_path / "index").write_bytes(b"x")
    for _ in range(2):
        removal(tmp_path / "index")()
    assert (machine.sizes, machine.now_s, list(tmp_path.iterdir())) == ([], 0, [])
