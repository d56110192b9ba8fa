"""The audit log, from which an administrator learns who changed the cluster and who was denied access to it.

The broker writes one JSON line for each of three kinds of events:

    change          a client has changed a resource, such as a topic or an ACL, or has tried to (`api.audited_changes`)
    authentication  a client has failed to authenticate
    authorization   a client lacked the permission for an operation (`api.authorization`)

`docs/guides/hardening.md#audit-log` describes the fields. The log has to withstand hostile clients in three ways:

- A client could flood the log, because any client can cause failures and denials. The failures of each kind of event
  therefore have their own rate limit, and a `dropped` line reports how many lines the limit omitted. A change that took
  effect, or may have taken effect, is never dropped.
- A client could send names so long that the container runtime splits the line, which is then no longer valid JSON. Long
  strings are therefore cut.
- A client could try to imitate an audit line, because these lines share standard error with the broker's other messages,
  which quote client input. `LogFormatter` prevents that.
"""

import asyncio
import json
import logging
import re
from collections import Counter
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from strandline_broker.seams.clock import Clock

logger = logging.getLogger(__name__)

BURST_LINES: Final = 100
"""Lines that each kind of failure may write at once, before `LINES_PER_S` applies."""
LINES_PER_S: Final = 10
"""The sustained rate at which each kind of failure may write lines."""
DROP_REPORT_DELAY_S: Final = 10.0
"""Time from the first dropped line until the line that reports the count."""
MAX_LINE_BYTES: Final = 15_000
"""The size limit of a line. It stays below 16 KiB, the size at which container runtimes split a line."""
MAX_TEXT_BYTES: Final = 512
"""Limit of each string in a line, after JSON escaping."""
_SHORT_TEXT_BYTES: Final = 64
"""The stricter limit for the strings in a line's details, which applies if the line would be too long otherwise."""
_UNCERTAIN_ERRORS: Final = frozenset(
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
    """The client that caused an event. `address` is its host and port, and `listener` names the listener that it used."""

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
    """What the client requested, such as the new values of settings. The keys depend on the API."""


class _Allowance(NamedTuple):
    """The token bucket of one kind of failure: how many `lines` it could still write at the monotonic time `counted_at`."""

    lines: float
    counted_at: float


class AuditLog:
    """Writes the audit lines of one broker. Use it on the event loop's thread."""

    def __init__(self, clock: Clock, broker_id: int) -> None:
        self._clock = clock
        self._broker_id = broker_id
        self._allowances: dict[_Event, _Allowance] = {}
        # The lines that were dropped since the last report. `_report_timer` is set exactly while there are any.
        self._dropped: Counter[_Event] = Counter()
        self._report_timer: asyncio.TimerHandle | None = None

    def record_change(self, actor: Actor, operation: str, change: Change) -> None:
        """Record an administrative change, or an attempt that failed. `operation` is the name of the API.

        Only an attempt that has certainly failed is subject to the rate limit.
        """
        code = change.code
        result = _result_of(code)
        if result == "failure" and not self._passes_rate_limit("change"):
            return
        fields = {
            **_actor_fields(actor),
            "operation": operation,
            "resource": {"type": change.resource_type, "name": change.resource_name},
            "result": result,
        }
        if code:
            fields["error"] = ErrorCode(code).name
        self._write("change", fields, change.details)

    def record_denial(self, actor: Actor, operation: str, resource_type: str, name: str) -> None:
        """Record that a client lacks the permission for an operation on a resource."""
        if self._passes_rate_limit("authorization"):
            fields = {"operation": operation, "resource": {"type": resource_type, "name": name}}
            self._write("authorization", {**_actor_fields(actor), **fields, "result": "denied"})

    def record_failed_authentication(
        self, actor: Actor, operation: str, reason: str, user: str | None = None
    ) -> None:
        """Record a failed authentication. `user` is the name that the client claimed, if such a user exists."""
        if self._passes_rate_limit("authentication"):
            fields = {"operation": operation, "resource": {"type": "User", "name": user}}
            self._write(
                "authentication", {**_actor_fields(actor), **fields, "result": "failure"}, {"reason": reason}
            )

    def report_dropped(self) -> None:
        """Write the number of lines that were dropped since the last report, if there are any."""
        if self._report_timer is not None:
            self._report_timer.cancel()
            self._report_timer = None
            self._write("dropped", {"lines": self._dropped})
            self._dropped.clear()

    def _passes_rate_limit(self, event: _Event) -> bool:
        """Return whether a failure may be written now, and charge its line to the rate limit of `event` if so.

        A line that exceeds the limit is counted instead, and the first such line schedules `report_dropped`.
        """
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
    """Return the `result` field of a change: "success", "failure", or "unknown" if the change may still take effect."""
    if code is None or code in _UNCERTAIN_ERRORS:
        return "unknown"
    return "failure" if code else "success"


def _actor_fields(actor: Actor) -> dict[str, object]:
    return {
        "principal": actor.principal,
        "address": actor.address[0],
        "port": actor.address[1],
        "listener": actor.listener,
        "client_id": actor.client_id,
    }


def _encode(head: object, details: Mapping[str, object] | None) -> str:
    """Return the JSON text of a line. `head` holds all fields except the details, and its strings are already cut.

    The details can have any number of entries, so the line may still be too long. The details then get shorter strings,
    and are replaced by `{"truncated": true}` if that is not enough.
    """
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
    """Formats the broker's log so that only audit lines start with a brace or contain the key `"audit"`.

    A log collector can select the audit lines by either property. Without this formatter, a client could put a line break
    and a forged audit line into a string that an ordinary message quotes.
    """

    def __init__(self) -> None:
        super().__init__("%(asctime)s %(levelname)s %(name)s: %(message)s")

    def format(self, record: logging.LogRecord) -> str:
        """Return an audit line unchanged. In other messages, indent further lines and escape control characters."""
        if record.name == logger.name:
            return record.getMessage()
        text = _CONTROL_CHARACTER.sub(_escape, super().format(record))
        return text.replace("\n", "\n  ").replace('"audit"', "'audit'")
