"""Reports the errors that an API keeps returning, if `api.error_causes` does not list them as the client's own.

`api.outcomes` does the same for each partition that is written to or fetched from. This module covers the other requests,
whose failures are known only by API and error code.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import TYPE_CHECKING, Final

from strandline_broker.api.error_causes import Blame, cause_of
from strandline_broker.problems import Kind
from strandline_broker.server.streaks import Streaks
from strandline_broker.wire.apis import ApiKey

if TYPE_CHECKING:
    from strandline_broker.api.error_causes import ErrorCounts
    from strandline_broker.errors import ErrorCode
    from strandline_broker.problems import Problems

QUIET_S: Final = 7.0
"""Longer than a coordinator waits for a commit. It is short, because one streak joins the errors of unrelated clients."""
_BY_PARTITION: Final = frozenset((ApiKey.PRODUCE, ApiKey.FETCH))


def _kind_of(api: ApiKey, code: ErrorCode) -> Kind | None:
    """Return the kind of problem that an error is if it lasts, or None if this module does not report it."""
    cause = cause_of(api, code)
    if cause.elsewhere is Blame.CLIENT:
        return None
    if api in _BY_PARTITION and cause.at_leader is Blame.CLUSTER:
        return None  # `api.outcomes` reports it for the partition
    return Kind.REQUESTS_FAILING if cause.elsewhere is Blame.CLUSTER else Kind.ERRORS_RETURNED


class ResponseWatch:
    """Turns the counts of error responses into problems of the whole broker."""

    def __init__(self, problems: Problems) -> None:
        self._problems = problems
        self._streaks: Streaks[tuple[ApiKey, ErrorCode]] = Streaks(QUIET_S)
        self._brokers: Hashable = None
        self._reported: set[tuple[Kind, str]] = set()

    def check(self, counts: ErrorCounts, brokers: Hashable, now: float) -> None:
        """Report or clear the problems. `brokers` must change whenever a broker starts or stops."""
        if brokers != self._brokers:
            # Each step of a rolling restart causes brief errors, which must not add up to one streak.
            self._brokers = brokers
            for key, streak in list(self._streaks.current.items()):
                if not streak.is_lasting:
                    self._streaks.end(key)
        self._streaks.update(counts, now)
        reported = set()
        for api, code in self._streaks.lasting():
            kind = _kind_of(api, code)
            if kind is not None:
                cause = f"{api.display_name} requests fail with {code.name}"
                self._problems.report(kind, cause, key=cause, next_step=cause_of(api, code).next_step)
                reported.add((kind, cause))
        for kind, cause in self._reported - reported:
            self._problems.clear(kind, key=cause)
        self._reported = reported
