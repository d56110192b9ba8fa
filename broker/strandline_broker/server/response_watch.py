"""Reports the errors that an API keeps returning, as problems in the broker's status.

Brief errors are normal, for example while a coordinator moves. `server.problem_watch` periodically passes the counts of
error responses to `ResponseWatch`, which reports a pair of API and error code only if its count keeps growing.
`server.streaks` calls that a lasting *streak*. Errors that `api.error_causes` blames on the client are never reported.

`api.outcomes` does the same for each partition that is written to or fetched from. This module covers the other
requests, whose failures are known only by API and error code.
"""

from collections.abc import Hashable
from typing import TYPE_CHECKING, Final

from strandline_broker.api.error_causes import Blame, ErrorCounts, cause_of
from strandline_broker.problems import Kind, Problems
from strandline_broker.server.streaks import Streaks
from strandline_protocol.apis import ApiKey

if TYPE_CHECKING:
    from strandline_protocol.errors import ErrorCode

QUIET_S: Final = 7.0
"""A streak ends after this long without an error.

The time exceeds a coordinator's wait for a commit, so that commits which time out one after another form one streak. It
is otherwise short, because the occasional errors of unrelated clients would also add up to one streak.
"""
_APIS_REPORTED_BY_PARTITION: Final = frozenset((ApiKey.PRODUCE, ApiKey.FETCH))


def _kind_of(api: ApiKey, code: ErrorCode) -> Kind | None:
    """Return the kind of problem that an error is if it lasts, or None if this module does not report it."""
    cause = cause_of(api, code)
    if cause.elsewhere is Blame.CLIENT:
        return None
    if api in _APIS_REPORTED_BY_PARTITION and cause.at_leader is Blame.CLUSTER:
        return None  # `api.outcomes` reports it for the partition
    return Kind.REQUESTS_FAILING if cause.elsewhere is Blame.CLUSTER else Kind.ERRORS_RETURNED


class ResponseWatch:
    """Turns the counts of error responses into problems of the whole broker."""

    def __init__(self, problems: Problems) -> None:
        self._problems = problems
        self._streaks: Streaks[tuple[ApiKey, ErrorCode]] = Streaks(QUIET_S)
        # The argument `brokers` of the previous check.
        self._brokers: Hashable = None
        # The kind and text of each problem that is currently reported.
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
