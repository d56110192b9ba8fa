"""The soak test judges an Event by the time of its occurrence."""

from datetime import datetime

import pytest
from e2e.soak.changes import Changes
from e2e.soak.recording import Kind, Recorder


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
