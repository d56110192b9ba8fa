"""The calls that not every system has, and their fallbacks."""

import errno
import fcntl
import os
from contextlib import closing, nullcontext
from pathlib import Path
from unittest.mock import Mock
from uuid import UUID

import pytest
from tests.virtual.manual_clock import ManualClock

from strandline_broker.log.config import LogConfig
from strandline_broker.log.manager import LogManager
from strandline_broker.net.buffers import BrokenRangeError, _send_file
from strandline_broker.seams import system
from strandline_broker.seams.local_disk import LocalDisk
from strandline_protocol.errors import KafkaError


@pytest.mark.parametrize(
    ("code", "expected"), [(0, ["full"]), (errno.ENOTSUP, ["full", "plain"]), (errno.EIO, ["full"])]
)
def test_a_sync_empties_the_drives_cache_and_hides_no_error(tmp_path, monkeypatch, code, expected):
    calls = []

    def full_sync(fd, command):
        assert command == 51
        calls.append("full")
        if code:
            raise OSError(code, "failed")

    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", full_sync)
    monkeypatch.delattr(os, "fdatasync", raising=False)
    monkeypatch.setattr(os, "fsync", lambda _: calls.append("plain"))
    outcome = pytest.raises(OSError, match="failed") if code == errno.EIO else nullcontext()
    with closing(LocalDisk(tmp_path).open("file", create=True)) as file, outcome:
        file.datasync()
    assert calls == expected


def test_a_private_file_on_the_disk_is_unreadable_for_others_and_removed(monkeypatch):
    monkeypatch.setattr(system, "_memfd_create", None)
    with system.private_file(b"key") as name:
        assert (Path(name).read_bytes(), Path(name).stat().st_mode & 0o077) == (b"key", 0)
    assert not Path(name).exists()


def test_written_pages_are_cached_and_an_unread_hole_is_not(tmp_path):
    with closing(LocalDisk(tmp_path).open("file", create=True)) as file:
        file.append([b"x" * 10_000])
        file.pwrite(b"x", 8 << 20)
        assert file.is_cached(5, 9995)
        assert not file.is_cached(5, 8 << 20)
        assert file.is_cached(8 << 20, 1)


@pytest.mark.parametrize(("result", "expected"), [(0, "boot-1"), (-1, "")])
def test_without_proc_the_boot_id_comes_from_sysctl(tmp_path, monkeypatch, result, expected):
    def sysctlbyname(name, text, *_):
        assert name == b"kern.bootsessionuuid"
        text.value = b"boot-1"
        return result

    monkeypatch.setattr(system, "_BOOT_ID", tmp_path / "missing")
    monkeypatch.setattr(system, "_sysctlbyname", sysctlbyname)
    assert system.read_boot_id() == expected


@pytest.mark.parametrize(
    ("code", "error"), [(errno.ENOTCONN, ConnectionError), (errno.EIO, BrokenRangeError)]
)
def test_sendfile_does_not_blame_the_file_for_a_disconnected_client(code, error):
    stream = Mock(sendfile=Mock(side_effect=OSError(code, os.strerror(code))))
    with pytest.raises(error):
        _send_file(stream, Mock())


def test_a_topic_does_not_take_the_directory_of_one_that_differs_only_in_case(tmp_path):
    class CaseInsensitiveDisk(LocalDisk):
        def _path(self, path):
            return super()._path(path.lower())

    with closing(LogManager(CaseInsensitiveDisk(tmp_path), ManualClock())) as logs:
        logs.open()
        logs.open_or_create("orders", 0, UUID(int=1), LogConfig())
        with pytest.raises(KafkaError, match="ignores letter case"):
            logs.open_or_create("Orders", 0, UUID(int=2), LogConfig())
        assert [path.name for path in tmp_path.glob("orders*")] == ["orders-0"]
        logs.open_or_create("orders", 0, UUID(int=1), LogConfig(), hidden=True)
        logs.open_or_create("Orders", 0, UUID(int=2), LogConfig())
