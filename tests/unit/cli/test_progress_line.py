"""Progress appears only on a terminal, after a delay, and leaves no text."""

import sys
from types import SimpleNamespace

from strandline_cli import progress_line


def test_the_line_is_delayed_limited_and_erased(monkeypatch, capsys):
    now_s = 0
    monkeypatch.setattr(progress_line, "time", SimpleNamespace(monotonic=lambda: now_s))
    monkeypatch.setenv("TERM", "xterm")
    in_script = progress_line.ProgressLine()
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    on_terminal = progress_line.ProgressLine()
    assert not on_terminal.is_due()
    now_s = 2
    assert (on_terminal.is_due(), in_script.is_due()) == (True, False)
    on_terminal.show("5 left")
    assert not on_terminal.is_due()
    on_terminal.clear()
    in_script.clear()
    assert capsys.readouterr().err == "5 left\x1b[K\r\x1b[K\r"
