"""Records the promoted topics of a mirror that runs from a manifest file, so that no later run copies them again.

A deleted topic leaves no trace in the target, and the source usually still has its old records. A Mirror on Kubernetes
therefore lists its promoted topics in its status. The commands list them beside the manifest, as in `mirror.yaml.promoted`.

Each line has the target's cluster id and a topic's name, so a rehearsal with another target has no effect. Lines are only
appended, because `mirror run` and `mirror promote` may write at the same time.
"""

import os
from collections.abc import Set as AbstractSet
from pathlib import Path

from strandline_client.errors import CommandError
from strandline_client.text import warn


class PromotedFile:
    """The file of one manifest. It is read once, so a user's change applies to the next command."""

    def __init__(self, manifest: Path) -> None:
        """Read the file. Raises CommandError if it exists and cannot be read."""
        self.path = Path(f"{manifest.resolve()}.promoted")
        self.names_by_target = _read(self.path)
        """The topics that the file listed at the start, by the target's cluster id."""
        self._added: set[str] = set()
        self._has_warned = False

    def add(self, target_id: str, names: AbstractSet[str]) -> None:
        """Append the names that are new. A failure only causes a warning, because the manifest may be mounted read-only."""
        new_names = names - self.names_by_target.get(target_id, set()) - self._added
        if not new_names:
            return
        try:
            _append(self.path, "".join(f"{target_id} {name}\n" for name in sorted(new_names)))
        except OSError as error:
            if not self._has_warned:
                warn(
                    f"cannot record the promoted topics in {self.path}: {error.strerror}. Remove such a topic from the "
                    "manifest before you delete it, or the next run copies it again"
                )
            self._has_warned = True
        else:
            self._added |= new_names


def _read(path: Path) -> dict[str, set[str]]:
    try:
        text = path.read_text(encoding="utf-8-sig")
    except FileNotFoundError:
        return {}
    except (OSError, UnicodeError) as error:
        raise CommandError(f"cannot read the promoted topics in {path}: {error}") from None
    names_by_target: dict[str, set[str]] = {}
    for number, line in enumerate(text.splitlines(), 1):
        match line.split():
            case []:
                continue
            case [target_id, name]:
                names_by_target.setdefault(target_id, set()).add(name)
            case _:
                raise CommandError(
                    f"{path}:{number}: expected a cluster id and a topic; correct or remove the line"
                )
    return names_by_target


def _append(path: Path, lines: str) -> None:
    with path.open("a+b") as file:
        # An editor may have removed the last line break.
        file.seek(max(0, file.tell() - 1))
        separator = b"" if file.read(1) in (b"", b"\n") else b"\n"
        file.write(separator + lines.encode())
        file.flush()
        os.fsync(file.fileno())
