"""Reads the CPU time, memory and children of a process from Linux's /proc (see proc(5))."""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
_PROC = Path("/proc")


class Memory(NamedTuple):
    """Resident memory of processes in bytes; the proportional set counts shared pages by their share."""

    rss: int
    pss: int


class _Stat(NamedTuple):
    state: str
    parent: int
    start_ticks: int
    cpu_ticks: int
    own_ticks: int


def _stat(pid: int) -> _Stat | None:
    try:
        text = (_PROC / str(pid) / "stat").read_text()
    except FileNotFoundError, ProcessLookupError:
        return None
    # The command may contain spaces and parentheses, so fields are counted from the last closing parenthesis.
    fields = text[text.rindex(")") + 2 :].split()
    # The list starts at field 3 (state). Field 4 is ppid, 14-17 are utime, stime, cutime and cstime, and 22 is starttime.
    times = [int(field) for field in fields[11:15]]
    return _Stat(fields[0], int(fields[1]), int(fields[19]), sum(times), sum(times[:2]))


def exists(pid: int) -> bool:
    """Return whether a process with this id exists."""
    return _stat(pid) is not None


def start_ticks(pid: int) -> int:
    """Return the start time of a process in clock ticks since boot, which identifies it together with its pid.

    Raises ProcessLookupError if the process has exited.
    """
    found = _stat(pid)
    if found is None:
        raise ProcessLookupError(f"process {pid} has ended")
    return found.start_ticks


def age_s(pid: int) -> float:
    """Return the age of a process in seconds. Raises ProcessLookupError if it has exited."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) - start_ticks(pid) / _TICKS_PER_S


def tree(pid: int) -> list[int]:
    """Return the process and its lasting descendants. A log cleaner comes and goes, so it counts as part of its broker."""
    children = _children_by_parent()
    members = [pid]
    for member in members:  # the list grows during this breadth-first walk
        members.extend(children.get(member, ()))
    return [member for member in members if not _is_cleaner(member)]


def _children_by_parent() -> dict[int, list[int]]:
    children: dict[int, list[int]] = {}
    for entry in _PROC.iterdir():
        if entry.name.isdigit() and (found := _stat(int(entry.name))) is not None:
            children.setdefault(found.parent, []).append(int(entry.name))
    return children


def _cleaners(pids: list[int]) -> list[int]:
    children = _children_by_parent()
    return [child for pid in pids for child in children.get(pid, ()) if _is_cleaner(child)]


def _is_cleaner(pid: int) -> bool:
    try:
        return (
            b"strandline_broker.log.compaction.cleaner_worker" in (_PROC / str(pid) / "cmdline").read_bytes()
        )
    except FileNotFoundError, ProcessLookupError:
        return False


def cpu_s(pids: list[int]) -> float:
    """Return the user and system seconds of the processes, their log cleaners and their exited children, to one clock tick.

    Raises ProcessLookupError if one of the processes has exited.
    """
    ticks = sum(stat.cpu_ticks for stat in map(_stat, _cleaners(pids)) if stat is not None)
    for pid in pids:
        found = _stat(pid)
        if found is None:
            raise ProcessLookupError(f"process {pid} has ended")
        ticks += found.cpu_ticks
    return ticks / _TICKS_PER_S


def own_cpu_s(pid: int) -> float:
    """Return the user and system seconds of one process without its children.

    Raises ProcessLookupError if it has exited.
    """
    found = _stat(pid)
    if found is None:
        raise ProcessLookupError(f"process {pid} has ended")
    return found.own_ticks / _TICKS_PER_S


def precise_cpu_s(pid: int) -> float:
    """Return the CPU seconds of all threads of a process, exact to the nanosecond. Raises OSError."""
    # The clock id that clock_getcpuclockid(3) returns on Linux.
    return time.clock_gettime((~pid << 3) | 2)


def machine_cpu_s() -> float:
    """Return the machine's total busy CPU seconds since boot (see proc_stat(5))."""
    # cpu user nice system idle iowait irq softirq steal; guests are counted as user already.
    user, nice, system, _, _, irq, softirq, *_ = map(
        int, (_PROC / "stat").read_text().splitlines()[0].split()[1:]
    )
    return (user + nice + system + irq + softirq) / _TICKS_PER_S


def memory(pids: list[int]) -> Memory:
    """Return the total resident memory of the processes and their log cleaners, from smaps_rollup."""
    rss = pss = 0
    for pid in (*pids, *_cleaners(pids)):
        for line in (_PROC / str(pid) / "smaps_rollup").read_text().splitlines():
            if line.startswith("Rss:"):
                rss += int(line.split()[1]) * 1024
            elif line.startswith("Pss:"):
                pss += int(line.split()[1]) * 1024
    return Memory(rss, pss)


def compiler_cpu_s(pid: int) -> float:
    """Return the CPU time of the live JIT compiler threads of a JVM. It is zero for any other process."""
    total_ticks = 0
    for thread in (_PROC / str(pid) / "task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # the thread has exited
            name, _, rest = (thread / "stat").read_text().rpartition(") ")
            if "CompilerThre" in name:  # Linux cuts "C2 CompilerThread0" to 15 characters
                total_ticks += sum(map(int, rest.split()[11:13]))
    return total_ticks / _TICKS_PER_S


def cpu_s_without_compiler(pids: list[int]) -> float:
    """Return `cpu_s` less the time of JIT compiler threads."""
    return cpu_s(pids) - sum(map(compiler_cpu_s, pids))


def state(pid: int) -> str | None:
    """Return the state of a process's main thread, such as "D" while it waits for a disk, or None if it is gone."""
    stat = _stat(pid)
    return stat.state if stat else None


def has_exited(pid: int) -> bool:
    """Return whether all threads of a process have exited, even if its parent has not reaped it yet."""
    try:
        threads = list((_PROC / str(pid) / "task").iterdir())
    except FileNotFoundError, ProcessLookupError:
        return True
    return len(threads) <= 1 and state(pid) in (None, "Z")


def written_bytes(pid: int) -> int:
    """Return the bytes that a process has written to files on disks, including those still in the page cache."""
    return int((_PROC / str(pid) / "io").read_text().partition("\nwrite_bytes:")[2].split()[0])
