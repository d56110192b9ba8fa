"""A file system with the throughput and the latency of a cloud volume. It needs root, FUSE and loop devices.

The loop device's image is one file in memory, which a FUSE server delays. A cgroup's limit would not do, because it adds
no latency, and in version 1 does not limit writeback. The layouts follow <linux/fuse.h>.
"""

import ctypes
import os
import re
import select
import struct
import time
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from errno import ENODEV, ENOSYS
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tests.real.children import Child, Shared
from tests.real.systems import run_to_end

BYTES_PER_S, IOPS, LATENCY_S = 125e6, 3000, 0.001
_BURST_S = 0.01
_QUEUE_SETTINGS = {"scheduler": "none", "max_sectors_kb": "256", "nr_requests": "32", "read_ahead_kb": "128"}

_GETATTR, _OPEN, _READ, _WRITE, _STATFS, _RELEASE, _FSYNC, _FLUSH, _INIT = 3, 14, 15, 16, 17, 18, 20, 25, 26
_WITHOUT_REPLY = (2, 36, 42)  # FORGET, INTERRUPT, BATCH_FORGET
_INIT_FLAGS = 1 | 1 << 5 | 1 << 15 | 1 << 22  # ASYNC_READ, BIG_WRITES, ASYNC_DIO, MAX_PAGES
_FIXED_REPLIES = {
    # Version 7.31, with 256 requests in the background and 1 MiB (256 pages) per request.
    _INIT: struct.pack("<4I2H2I2H32x", 7, 31, 0, _INIT_FLAGS, 256, 256, 1 << 20, 1, 256, 0),
    _OPEN: bytes(16),
    _STATFS: bytes(80),
    **dict.fromkeys((_RELEASE, _FSYNC, _FLUSH), b""),
}
_REQUEST = struct.Struct("<4xIQ32xQI20x")  # opcode, request id, and the offset and size of a read or write
_ATTRIBUTES = struct.Struct("<Q8x3Q36x2I20x")  # validity in seconds, inode, size, blocks, mode, links
_REPLY_HEADER = struct.Struct("<IiQ")  # length, negated errno, request id


class _Options(NamedTuple):
    mkfs: tuple[str, ...]
    mount: str


FILE_SYSTEMS = {
    # A completed write is durable, as on a cloud volume, so ext4 needs no barriers.
    "ext4": _Options(("-E", "nodiscard,lazy_itable_init=1,lazy_journal_init=1"), "nobarrier,noinit_itable"),
    # A copy of an image has the UUID of its original.
    "xfs": _Options(("-K",), "nouuid"),
}


class _DelayedReply(NamedTuple):
    due_at: float
    request_id: int
    body: bytes


class Device(Shared):
    """The simulated device, which is slow while `is_started` is set. It counts merged requests, as a cloud does."""

    _fields_ = (("reads", ctypes.c_uint64), ("writes", ctypes.c_uint64), ("server_pid", ctypes.c_int))


@contextmanager
def mount(
    image: Path,
    directory: Path,
    max_dirty_bytes: int | None = None,
    *,
    size_bytes: int = 32 << 30,
    file_system: str = "ext4",
    stored_in: Path | None = None,
) -> Iterator[Device]:
    """Mount a new file system for the duration of the block. `max_dirty_bytes` needs Linux 6.2.

    With `stored_in`, the content is in that file instead of memory. If the file exists, it is not formatted again.
    """
    is_new = stored_in is None or not stored_in.exists()
    options = FILE_SYSTEMS[file_system]
    directory.mkdir(parents=True, exist_ok=True)
    image.touch()
    with ExitStack() as stack:
        disk = stack.enter_context(Child(partial(_serve, image, size_bytes, stored_in), Device).running())
        stack.callback(run_to_end, ["umount", "--lazy", str(image)])
        device = stack.enter_context(_loop_device(image))
        # A loop device keeps its settings after it is detached, so they are restored.
        sysfs = Path("/sys/block", device.name)
        for name, value in _QUEUE_SETTINGS.items():
            _restore_later(stack, sysfs / "queue" / name)
            (sysfs / "queue" / name).write_text(value)
        if max_dirty_bytes is not None:
            _restore_later(stack, sysfs / "bdi/strict_limit")
            _restore_later(stack, sysfs / "bdi/max_ratio")  # The kernel stores `max_bytes` as this ratio.
            (sysfs / "bdi/strict_limit").write_text("1")
            (sysfs / "bdi/max_bytes").write_text(str(max_dirty_bytes))
        if is_new:
            run_to_end([f"mkfs.{file_system}", "-q", *options.mkfs, str(device)])
        run_to_end(["mount", "-t", file_system, "-o", options.mount, str(device), str(directory)])
        stack.callback(run_to_end, ["umount", "--lazy", str(directory)])
        with suppress(FileNotFoundError):
            (directory / "lost+found").rmdir()  # Kafka rejects unknown directories.
        yield disk


def remount(directory: Path) -> None:
    """Unmount a volume and mount it again, which empties the kernel's caches of its files and directories."""
    columns = run_to_end(["findmnt", "--noheadings", "--output", "SOURCE,OPTIONS", str(directory)])
    device, options = columns.decode().split()
    run_to_end(["umount", str(directory)])
    run_to_end(["mount", "-o", f"{options},noinit_itable", device, str(directory)])


@contextmanager
def _loop_device(image: Path) -> Iterator[Path]:
    device = run_to_end(["losetup", "--find", "--show", "--direct-io=on", str(image)]).decode().strip()
    try:
        yield Path(device)
    finally:
        # A device that is still in use is detached when it is closed.
        run_to_end(["losetup", "--detach", device])


def _restore_later(stack: ExitStack, setting: Path) -> None:
    text = setting.read_text()
    selected = re.search(r"\[(.*)\]", text)  # A list of choices has the current one in brackets.
    stack.callback(setting.write_text, selected[1] if selected else text)


def _serve(image: Path, size_bytes: int, stored_in: Path | None, disk: Device) -> None:
    if stored_in is None:
        content = ctypes.CDLL(None).memfd_create(b"disk", 0)  # conda's Python lacks `os.memfd_create`
    else:
        content = os.open(stored_in, os.O_RDWR | os.O_CREAT, 0o600)
    os.ftruncate(content, size_bytes)
    fuse = os.open("/dev/fuse", os.O_RDWR)
    options = f"fd={fuse},rootmode=100000,user_id=0,group_id=0".encode()
    if ctypes.CDLL(None, use_errno=True).mount(b"benchmark", bytes(image), b"fuse", 0, options):
        raise OSError(ctypes.get_errno(), "cannot mount a FUSE file, which needs root")
    disk.server_pid = os.getpid()
    disk.is_ready = True
    try:
        _handle_requests(fuse, content, disk)
    except OSError as error:
        if error.errno != ENODEV:
            raise
    select.select([], [], [])  # The file is unmounted, and the parent kills this process.


def _handle_requests(fuse: int, content: int, disk: Device) -> None:
    """Serve reads and writes from one queue."""

    def reply(request_id: int, body: bytes, errno: int = 0) -> None:
        os.writev(fuse, [_REPLY_HEADER.pack(_REPLY_HEADER.size + len(body), -errno, request_id), body])

    size_bytes = os.fstat(content).st_size
    request = memoryview(bytearray(2 << 20))
    delayed: deque[_DelayedReply] = deque()
    busy_until = 0.0
    while True:
        while delayed and delayed[0].due_at <= time.monotonic():
            due = delayed.popleft()
            reply(due.request_id, due.body)
        timeout_s = max(0, delayed[0].due_at - time.monotonic()) if delayed else None
        if not select.select([fuse], [], [], timeout_s)[0]:
            continue
        os.readv(fuse, [request])
        opcode, request_id, offset, size = _REQUEST.unpack_from(request)
        if opcode in (_READ, _WRITE):
            if opcode == _READ:
                disk.reads += 1
                body = os.pread(content, size, offset)
            else:
                disk.writes += 1
                body = struct.pack("<I4x", os.pwrite(content, request[_REQUEST.size :][:size], offset))
            due_at = now = time.monotonic()
            if disk.is_started:
                busy_until = max(busy_until, now - _BURST_S) + max(size / BYTES_PER_S, 1 / IOPS)
                due_at = max(busy_until, now + LATENCY_S)
            delayed.append(_DelayedReply(due_at, request_id, body))
        elif opcode == _GETATTR:
            reply(request_id, _ATTRIBUTES.pack(3600, 1, size_bytes, size_bytes // 512, 0o100600, 1))
        elif opcode in _FIXED_REPLIES:
            reply(request_id, _FIXED_REPLIES[opcode])
        elif opcode not in _WITHOUT_REPLY:
            reply(request_id, b"", ENOSYS)
