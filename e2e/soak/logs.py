"""Copies the pods' logs and the clients' output from the lab's disk, and notes their warnings and errors."""

import re
from datetime import datetime
from pathlib import Path
from typing import BinaryIO

from e2e.soak.recording import Kind, Recorder

# A low level, an audit line, or a message's continuation. Any other output counts as a warning, even without a level.
_ORDINARY = re.compile(r"\S+ \S+ (INFO|DEBUG) |\{|\s|$")


class Logs:
    """Follows growing files. They stay open until `close`, so that an inode identifies a file through a rotation."""

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder
        self._files_by_inode: dict[int, BinaryIO] = {}

    def close(self) -> None:
        for file in self._files_by_inode.values():
            file.close()

    def copy_pods(self, nodes: Path, namespace: str) -> None:
        """Copy the kubelets' files, whose lines have the form `TIME STREAM TAG TEXT`."""
        paths = [
            path
            for path in nodes.glob(f"*/logs/{namespace}_*/*/*.log*")
            if path.suffix not in (".gz", ".tmp")
        ]
        assert paths, f"{nodes} has no logs of the namespace {namespace}"
        for path in sorted(paths, key=lambda path: path.stat().st_mtime):
            _namespace, pod, _uid = path.parents[1].name.split("_")
            for line in self._copy_new_lines(path, f"logs/{pod}.log"):
                written, _stream, _tag, text = line.split(" ", 3)
                if not _ORDINARY.match(text):
                    at = datetime.fromisoformat(written).timestamp()
                    self._recorder.note(Kind.LOG, f"{pod} {text}", is_problem=True, at=at)

    def copy_clients(self, volume: Path) -> None:
        """Copy the client pod's files. A library's log is no problem, unlike an error that reaches the application."""
        for line in self._copy_new_lines(volume / "outcomes", "outcomes"):
            unix_ms, client, outcome = line.split(maxsplit=2)
            if not outcome.startswith("ok "):
                self._recorder.note(
                    Kind.CLIENT, f"{client} {outcome}", is_problem=True, at=int(unix_ms) / 1000
                )
        for path in volume.glob("*.log"):
            for line in self._copy_new_lines(path, f"logs/{path.name}"):
                self._recorder.note(Kind.CLIENT, f"{path.name} {line}")

    def _copy_new_lines(self, path: Path, target: str) -> list[str]:
        inode = path.stat().st_ino
        if inode not in self._files_by_inode:
            self._files_by_inode[inode] = path.open("rb")
        file = self._files_by_inode[inode]
        *complete, incomplete = file.read().split(b"\n")
        file.seek(file.tell() - len(incomplete))
        lines = [line.decode(errors="replace") for line in complete]
        self._recorder.append(target, lines)
        return lines
