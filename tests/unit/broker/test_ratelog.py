"""Unauthenticated clients cannot fill the disk with log lines."""

import logging

import pytest

from strandline_broker.limits import RateLimitedLog
from strandline_protocol.errors import QUOTED_CHARACTERS, quoted, quoted_all


def test_lines_are_limited_per_kind_and_the_rest_is_counted(caplog: pytest.LogCaptureFixture) -> None:
    now = 0.0
    log = RateLimitedLog(logging.getLogger("test.net"), lambda: now, burst=3, lines_per_s=0.5)
    for number in range(100):
        log.log(logging.WARNING, "bad", f"line {number} with a %s")
    log.log(logging.WARNING, "other", "another kind")
    assert [record.getMessage() for record in caplog.records] == [
        "line 0 with a %s",
        "line 1 with a %s",
        "line 2 with a %s",
        "another kind",
    ]
    now = 1.9
    log.log(logging.WARNING, "bad", "too early")
    now = 4.0
    log.log(logging.WARNING, "bad", "later")
    assert caplog.messages[-1] == "later (98 more like this were not logged)"
    log.log(logging.DEBUG, "bad", "below the level")
    now = 1000.0
    for _ in range(10):
        log.log(logging.WARNING, "bad", "again")
    assert caplog.messages[5:] == ["again"] * 3


def test_tracebacks(caplog: pytest.LogCaptureFixture) -> None:
    log = RateLimitedLog(logging.getLogger("test.net"), lambda: 0.0)
    log.log(logging.ERROR, "bug", "it failed", error=RuntimeError("why"))
    assert "RuntimeError: why" in caplog.text


def test_texts_of_clients_stay_on_one_short_line() -> None:
    assert quoted("orders") == "'orders'"
    assert quoted("a\n2026 ERROR \x1b[2J") == "'a\\n2026 ERROR \\x1b[2J'"
    for text in ("x" * 10_000_000, "\0" * 1_000, "'\"" * 500):
        assert len(quoted(text)) <= QUOTED_CHARACTERS
    assert quoted_all(["a", "b"]) == "'a', 'b'"
    assert quoted_all([str(number) for number in range(1_000)]) == "'0', '1', '2' and 997 more"
