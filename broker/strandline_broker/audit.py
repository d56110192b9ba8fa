"""The audit log: one JSON line for each administrative change, failed authentication and denied request.

`docs/reference/audit-log.md` describes the fields. The lines share standard error with the broker's other log lines.
`LogFormatter` keeps the two kinds apart, so that no client input can imitate an audit line.

Any client can cause failures and denials, so each kind of failure has its own rate limit, and a `dropped` line reports
what the limit omitted. A change that took effect, or may have taken effect, is never dropped.
"""

from __future__ import annotations

import asyncio
import json
import logging
import re
from collections import Counter
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

from strandline_broker.errors import ErrorCode

if TYPE_CHECKING:
    from strandline_broker.seams.clock import Clock

logger = logging.getLogger(__name__)

BURST_LINES: Final = 100
"""Lines that each kind of failure may write at once, before `LINES_PER_S` applies."""
LINES_PER_S: Final = 10
DROP_REPORT_DELAY_S: Final = 10.0
"""Time from the first dropped line until the line that reports the count."""
MAX_LINE_BYTES: Final = 15_000
"""Container runtimes split a line at 16 KiB."""
MAX_TEXT_BYTES: Final = 512
"""Limit of each string in a line, after JSON escaping."""
_SHORT_TEXT_BYTES: Final = 64
_UNCERTAIN: Final = frozenset(
    (
        ErrorCode.REQUEST_TIMED_OUT,
        ErrorCode.UNKNOWN_SERVER_ERROR,
        ErrorCode.KAFKA_STORAGE_ERROR,
        ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.CONCURRENT_TRANSACTIONS,
    )
)
"""Errors that a request can also get after its change was written, so the change may still take effect."""
_CONTROL_CHARACTER: Final = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028\u2029]")

_Event = Literal["change", "authentication", "authorization"]


class Actor(NamedTuple):
    """The client that caused an event."""

    principal: str
    address: tuple[str, int]
    listener: str
    client_id: str | None


class Change(NamedTuple):
    """What a request did to one resource."""

    resource_type: str
    resource_name: str | None
    code: int | None
    """The error code in the response, or None if the request ended without a response."""
    details: Mapping[str, object] | None = None


class _Allowance(NamedTuple):
    """The lines that one kind of failure could still write at the monotonic time `counted_at`."""

    lines: float
    counted_at: float


class AuditLog:
    """Writes the audit lines of one broker. Use it on the event loop's thread."""

    def __init__(self, clock: Clock, broker_id: int) -> None:
        self._clock = clock
        self._broker_id = broker_id
        self._allowances: dict[_Event, _Allowance] = {}
        self._dropped: Counter[_Event] = Counter()
        self._report_timer: asyncio.TimerHandle | None = None

    def record_change(self, actor: Actor, operation: str, change: Change) -> None:
        """Record an administrative change, or an attempt that failed."""
        code = change.code
        result = _result_of(code)
        if result == "failure" and not self._admit("change"):
            return
        fields = {
            **_describe(actor),
            "operation": operation,
            "resource": {"type": change.resource_type, "name": change.resource_name},
            "result": result,
        }
        if code:
            fields["error"] = ErrorCode(code).name
        self._write("change", fields, change.details)

    def record_denial(self, actor: Actor, operation: str, resource_type: str, name: str) -> None:
        """Record that a client lacks the permission for an operation on a resource."""
        if self._admit("authorization"):
            fields = {"operation": operation, "resource": {"type": resource_type, "name": name}}
            self._write("authorization", {**_describe(actor), **fields, "result": "denied"})

    def record_failed_authentication(
        self, actor: Actor, operation: str, reason: str, user: str | None = None
    ) -> None:
        """Record a failed authentication. `user` is the name that the client claimed, if such a user exists."""
        if self._admit("authentication"):
            fields = {"operation": operation, "resource": {"type": "User", "name": user}}
            self._write(
                "authentication", {**_describe(actor), **fields, "result": "failure"}, {"reason": reason}
            )

    def report_dropped(self) -> None:
        """Write the number of lines that were dropped since the last report, if there are any."""
        if self._report_timer is not None:
            self._report_timer.cancel()
            self._report_timer = None
            self._write("dropped", {"lines": self._dropped})
            self._dropped.clear()

    def _admit(self, event: _Event) -> bool:
        """Charge one line to the rate limit of `event`. Return False, and count the line, if it must be dropped."""
        if not logger.isEnabledFor(logging.INFO):
            return False
        now = self._clock.monotonic()
        allowance = self._allowances.get(event, _Allowance(BURST_LINES, now))
        lines = min(BURST_LINES, allowance.lines + (now - allowance.counted_at) * LINES_PER_S)
        if lines >= 1:
            self._allowances[event] = _Allowance(lines - 1, now)
            return True
        self._allowances[event] = _Allowance(lines, now)
        self._dropped[event] += 1
        if self._report_timer is None:
            loop = asyncio.get_running_loop()
            self._report_timer = loop.call_later(DROP_REPORT_DELAY_S, self.report_dropped)
        return False

    def _write(
        self, event: str, fields: Mapping[str, object], details: Mapping[str, object] | None = None
    ) -> None:
        time = datetime.fromtimestamp(self._clock.now_ms() / 1000, UTC).isoformat(timespec="milliseconds")
        head = {"audit": event, "time": time.replace("+00:00", "Z"), "broker": self._broker_id, **fields}
        logger.info("%s", _encode(_shorten(head, MAX_TEXT_BYTES), details))


def _result_of(code: int | None) -> str:
    """Return the `result` field of a change with this error code."""
    if code is None or code in _UNCERTAIN:
        return "unknown"
    return "failure" if code else "success"


def _describe(actor: Actor) -> dict[str, object]:
    return {
        "principal": actor.principal,
        "address": actor.address[0],
        "port": actor.address[1],
        "listener": actor.listener,
        "client_id": actor.client_id,
    }


def _encode(head: object, details: Mapping[str, object] | None) -> str:
    """Return a line of ASCII. Details that do not fit get shorter strings, and are omitted if that is not enough."""
    assert isinstance(head, dict), "a line is an object"
    if not details:
        return json.dumps(head)
    for text_bytes in (MAX_TEXT_BYTES, _SHORT_TEXT_BYTES):
        line = json.dumps({**head, "details": _shorten(details, text_bytes)})
        if len(line) <= MAX_LINE_BYTES:
            return line
    return json.dumps({**head, "details": {"truncated": True}})


def _shorten(value: object, text_bytes: int) -> object:
    """Return `value` with each string cut to `text_bytes` of JSON. A string that was cut ends with three dots."""
    if isinstance(value, str):
        text = value[:text_bytes]
        # JSON escapes a character with up to 12 bytes, so the text may have to be shorter still.
        while len(json.dumps(text)) > text_bytes + len('""'):
            text = text[: len(text) * 3 // 4]
        return value if text == value else f"{text}..."
    if isinstance(value, Mapping):
        return {_shorten(key, text_bytes): _shorten(item, text_bytes) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_shorten(item, text_bytes) for item in value]
    return value


def _escape(match: re.Match[str]) -> str:
    """Return Python's escape sequence for a control character, without the quotes that `ascii` adds."""
    return ascii(match[0])[1:-1]


class LogFormatter(logging.Formatter):
    """Formats the broker's log so that only audit lines start with a brace or contain the key `"audit"`."""

    def __init__(self) -> None:
        super().__init__("%(asctime)s %(levelname)s %(name)s: %(message)s")

    def format(self, record: logging.LogRecord) -> str:
        """Return an audit line unchanged. In other messages, indent further lines and escape control characters."""
        if record.name == logger.name:
            return record.getMessage()
        text = _CONTROL_CHARACTER.sub(_escape, super().format(record))
        return text.replace("\n", "\n  ").replace('"audit"', "'audit'")
