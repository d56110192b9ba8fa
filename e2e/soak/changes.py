"""Notes every Event, restore point and announced tail, and every change of a container or of a resource's conditions."""

import contextlib
import threading
from collections.abc import Iterator
from datetime import datetime
from functools import partial
from typing import Any

from e2e.kube import GROUP, VERSION, Kube
from e2e.live.timeline import watching
from e2e.production import HOME, TENANT
from e2e.soak.recording import Kind, Recorder
from strandline_cluster.bucket.restore_points import PointState, points_of
from strandline_cluster.model import ClusterState

_RENEWAL_S = 30


@contextlib.contextmanager
def recording_changes(kube: Kube, recorder: Recorder) -> Iterator[None]:
    changes = Changes(recorder)
    watch = partial(watching, renewal_s=_RENEWAL_S, stop=threading.Event())
    custom = (kube.custom_objects.list_namespaced_custom_object, GROUP, VERSION)
    with (
        watch(changes.note_status, *custom, HOME, "clusters"),
        watch(changes.note_points, *custom, HOME, "clusterstates"),
        watch(changes.note_status, *custom, TENANT, "topics"),
        watch(changes.note_event, kube.core.list_event_for_all_namespaces),
        watch(changes.note_pod, kube.core.list_pod_for_all_namespaces),
    ):
        yield


class Changes:
    """Describes each version of an object in lines, and notes those that the previous version did not have.

    An Event is thus not noted again when it expires after an hour, although that gives it a new version.
    """

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder
        self._lines_by_uid: dict[str, set[str]] = {}
        self._points = PointState()

    def note_points(self, cluster_state: dict[str, Any]) -> None:
        """Read the writer's announcement, because the Cluster's status does not tell a point from a tail."""
        before, self._points = self._points, points_of(ClusterState.from_object(cluster_state))
        points = self._points
        if points.taken_at_ms > before.taken_at_ms:
            text = f"{points.uncovered_count} uncovered partitions"
            self._recorder.note(Kind.POINT, text, at=points.taken_at_ms / 1000)
        if points.tail_at_ms > before.tail_at_ms:
            self._recorder.note(Kind.TAIL, "announced", at=points.tail_at_ms / 1000)
        if points.tail_problem and points.tail_problem != before.tail_problem:
            self._recorder.note(Kind.STATUS, f"tails: {points.tail_problem}", is_problem=True)

    def note_status(self, resource: dict[str, Any]) -> None:
        name, status = resource["metadata"]["name"], resource.get("status", {})
        lines = {}
        for entry in status.get("conditions", ()):
            state = f"{entry['type']}={entry['status']} {entry.get('reason')}"
            has_warning = entry["type"] == "Ready" and state != "Ready=True Ready"
            lines[f"{name} {state}: {entry.get('message')}"] = has_warning or "BrokerDemoted=True" in state
        for entry in status.get("problems", ()):
            lines[f"{name} {entry['reason']}: {entry['message']}"] = True
        for line in sorted(self._lines_by_uid.get(resource["metadata"]["uid"], set()) - lines.keys()):
            self._recorder.note(Kind.STATUS, f"ended: {line}")
        self._note_new(Kind.STATUS, resource, lines)

    def note_event(self, event: dict[str, Any]) -> None:
        subject, count = event["involvedObject"], (event.get("series") or event).get("count", 1)
        title = f"{event.get('type')} {event.get('reason')} of {subject.get('kind')} {subject.get('name')}"
        lines = {f"{title} (x{count}): {event.get('message')}": event.get("type") == "Warning"}
        # The scheduler writes the final count of a series up to twelve minutes after its last occurrence.
        observed = (event.get("series") or {}).get("lastObservedTime")
        self._note_new(
            Kind.EVENT, event, lines, datetime.fromisoformat(observed).timestamp() if observed else None
        )

    def note_pod(self, pod: dict[str, Any]) -> None:
        name = pod["metadata"]["name"]
        lines = [
            f"{name} is {'ready' if status['ready'] else 'unready'} after {status['restartCount']} restarts"
            for status in pod.get("status", {}).get("containerStatuses", ())
        ]
        self._note_new(Kind.POD, pod, dict.fromkeys(lines, True))

    def _note_new(
        self,
        kind: Kind,
        resource: dict[str, Any],
        is_problem_by_line: dict[str, bool],
        at: float | None = None,
    ) -> None:
        uid = resource["metadata"]["uid"]
        for line, is_problem in is_problem_by_line.items():
            if line not in self._lines_by_uid.get(uid, ()):
                self._recorder.note(kind, line, is_problem=is_problem, at=at)
        self._lines_by_uid[uid] = set(is_problem_by_line)
