"""Records every change of the Cluster's conditions and problems, and every Event of Strandline's objects."""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

import kubernetes
from e2e.kube import API_ERRORS, GROUP, VERSION, Kube

_WATCH_S = 3


class Entry(NamedTuple):
    """One line of the timeline, with its Unix time."""

    at: float
    text: str


class Timeline:
    """What an administrator could have seen. Each entry is printed at once."""

    def __init__(self) -> None:
        self._entries: list[Entry] = []
        self._status_lines: set[str] = set()
        self._event_versions: set[str] = set()

    def note(self, text: str) -> None:
        """Add an entry."""
        entry = Entry(time.time(), text)
        self._entries.append(entry)
        print(f"{time_of_day(entry.at)}  {text}\n", end="", flush=True)

    def find(self, since: float, *words: str) -> list[Entry]:
        """Return the entries that have all these words."""
        recent = [entry for entry in self._entries if entry.at >= since]
        return [entry for entry in recent if all(word in entry.text for word in words)]

    @contextlib.contextmanager
    def recording(self, kube: Kube, namespace: str) -> Iterator[None]:
        """Record the Cluster of a namespace during the block."""
        clusters = (kube.custom_objects.list_namespaced_custom_object, GROUP, VERSION, namespace, "clusters")
        with (
            watching(self._note_status, *clusters),
            watching(self._note_event, kube.core.list_event_for_all_namespaces),
        ):
            yield

    def _note_status(self, cluster: dict[str, Any]) -> None:
        status = cluster["status"]
        lines = {
            f"condition {entry['type']}={entry['status']} {entry['reason']}: {entry['message']}"
            for entry in status["conditions"]
        }
        lines |= {f"problem {entry['reason']}: {entry['message']}" for entry in status.get("problems", ())}
        for line in sorted(lines - self._status_lines):
            self.note(line)
        self._status_lines = lines

    def _note_event(self, event: dict[str, Any]) -> None:
        subject, version = event["involvedObject"], event["metadata"]["resourceVersion"]
        if subject.get("apiVersion", "").startswith(GROUP) and version not in self._event_versions:
            self._event_versions.add(version)
            self.note(f"Event {event['type']} {event['reason']} of {subject['name']}: {event['message']}")


def time_of_day(at: float) -> str:
    """Format a Unix time for comparison with the pods' logs."""
    return f"{time.strftime('%H:%M:%S', time.gmtime(at))}.{int(at % 1 * 10)}"


@contextlib.contextmanager
def watching(
    handle: Callable[[dict[str, Any]], None],
    list_objects: Callable[..., Any],
    *arguments: str,
    renewal_s: int = _WATCH_S,
    stop: threading.Event | None = None,
) -> Iterator[None]:
    """Pass every version of some objects to `handle` in a thread. After an API server's outage, versions can repeat.

    The end of the block waits for up to `renewal_s`. Watches that share `stop` end together.
    """
    stop = stop or threading.Event()

    def follow() -> None:
        version = None
        while not stop.is_set():
            changes = kubernetes.watch.Watch(return_type="object").stream(
                list_objects, *arguments, resource_version=version, timeout_seconds=renewal_s
            )
            try:
                for change in changes:
                    # The first objects of a watch are not in the order of their versions.
                    changed = change["raw_object"]
                    version = max(version or "0", changed["metadata"]["resourceVersion"], key=int)
                    handle(changed)
            except API_ERRORS:
                version = None
                stop.wait(0.5)

    with ThreadPoolExecutor(1) as pool:
        following = pool.submit(follow)
        try:
            yield
        finally:
            stop.set()
        following.result()
