"""The soak test judges an Event by the time of its occurrence, and tells restore points from tails."""

from datetime import datetime

import pytest
from e2e.soak.changes import Changes
from e2e.soak.recording import Kind, Recorder, Recording, Sample

from strandline_cluster.bucket.flush import to_annotation
from strandline_cluster.bucket.restore_points import PointState
from strandline_cluster.model import ClusterState


@pytest.mark.parametrize(
    ("series", "is_problem"),
    [
        ({"count": 4, "lastObservedTime": "2025-01-01T11:59:00.965372Z"}, False),
        ({"count": 4, "lastObservedTime": "2025-01-01T12:01:00.965372Z"}, True),
        (None, True),
    ],
)
def test_a_late_report_about_the_warm_up_is_no_problem(tmp_path, capsys, series, is_problem):
    recorder = Recorder(tmp_path)
    recorder.note(Kind.START, "", at=datetime.fromisoformat("2025-01-01T12:00:00Z").timestamp())
    event = {"metadata": {"uid": "1"}, "involvedObject": {}, "type": "Warning", "series": series}
    Changes(recorder).note_event(event)
    assert ("PROBLEM" in capsys.readouterr().out) == is_problem


def test_an_announced_tail_is_not_counted_as_a_restore_point(tmp_path):
    recorder = Recorder(tmp_path)
    recorder.note(Kind.START, "", at=100)
    recorder.add([Sample(100, "up", {}, 1)])
    changes = Changes(recorder)
    for point_s, tail_s in ((110, 0), (110, 120), (110, 180), (400, 180)):
        points = PointState(taken_at_ms=point_s * 1000, tail_at_ms=tail_s * 1000)
        changes.note_points(ClusterState("production", restore_point=to_annotation(points)).to_object())
    recorder.note(Kind.END, "", at=410)
    recording = Recording(tmp_path)
    assert recording.point_times() == [110, 400]
    assert recording.longest_wait_for_tail_s() == 230
