"""Reports the client listeners that do not work, as problems in the broker's status.

A client that cannot connect sends no request, so the counts of error responses do not show its failure.
`server.problem_watch` therefore calls two more checks periodically:

- `check_connections` looks at failed connections, by listener and by the reasons in `net.close_causes`. It reports a
  reason that keeps occurring, which `server.streaks` calls a lasting *streak*. This is only a warning, because any
  client that can reach the port can cause such failures.
- `check_authentication` looks at *outages*, in which authentication cannot work for any client. An outage makes the
  `Ready` condition False. The broker detects outages by itself, so no client can cause or hide one.

See docs/design/control-loop.md#status-from-outcomes.
"""

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

from strandline_broker.api.outcomes import REPORT_AFTER_S
from strandline_broker.net.close_causes import CLOSE_CAUSES, ListenerOutcomes, ListenerReason, Stage
from strandline_broker.problems import Kind, Problems
from strandline_broker.server.streaks import Streaks

if TYPE_CHECKING:
    from strandline_broker.authentication.sasl import Outage

QUIET_S: Final = 15.0
"""Longer than the longest pause between two connection attempts of librdkafka, which is 10 s."""


class ListenerWatch:
    """Keeps the problems of one broker's listeners up to date.

    `newest_client_at` takes a listener's name. It returns the loop time at which the newest served connection began.
    """

    def __init__(
        self, problems: Problems, outcomes: ListenerOutcomes, newest_client_at: Callable[[str], float]
    ) -> None:
        self._problems = problems
        self._outcomes = outcomes
        self._newest_client_at = newest_client_at
        self._streaks: Streaks[ListenerReason] = Streaks(QUIET_S)
        self._reported: set[ListenerReason] = set()
        # When each outage of authentication was first seen, by its key.
        self._outages_since: dict[str, float] = {}

    def check_connections(self, now: float) -> None:
        """Report or clear the problems of failed connections. `now` is the loop's time."""
        self._end_streaks_with_new_clients()
        self._streaks.update(self._outcomes.failures, now)
        lasting = self._streaks.lasting()
        for key in self._reported.difference(lasting):
            self._problems.clear(Kind.CONNECTIONS_FAILING, key=_problem_key(key))
        for key in lasting:
            # Report each streak only once. Its detail can differ with every failed connection, so updating the text
            # would let any client cause a status write at every check.
            if key not in self._reported:
                self._report(key)
        self._reported = set(lasting)

    def _end_streaks_with_new_clients(self) -> None:
        """End the streaks that suggest that a listener admits no client, if it has admitted one since they began.

        A failure at the stage `Stage.ADMISSION` happens before the connection is served. One newer connection that is
        being served shows that the listener itself works.
        """
        keys = [key for key in self._streaks.current if CLOSE_CAUSES[key.reason].stage is Stage.ADMISSION]
        listeners = {key.listener for key in keys}
        admitted_at = {name: self._newest_client_at(name) for name in listeners}
        for key in keys:
            if admitted_at[key.listener] >= self._streaks.current[key].first_at:
                self._streaks.end(key)

    def _report(self, key: ListenerReason) -> None:
        entry = CLOSE_CAUSES[key.reason]
        effect = "admits no new client" if entry.stage is Stage.ADMISSION else "closes connections"
        cause = f"listener {key.listener} {effect}, because {entry.cause}"
        detail = self._outcomes.details[key]
        if detail:
            cause += f" ({detail})"
        self._problems.report(
            Kind.CONNECTIONS_FAILING, cause, key=_problem_key(key), next_step=entry.next_step
        )

    def check_authentication(self, outages: Iterable[Outage], now: float) -> None:
        """Report the outages that have lasted longer than a broker's start may take, and clear those that are over."""
        since = {}
        for outage in outages:
            since[outage.key] = self._outages_since.get(outage.key, now)
            if now - since[outage.key] >= REPORT_AFTER_S:
                self._problems.report(
                    Kind.AUTHENTICATION_UNAVAILABLE, outage.cause, key=outage.key, next_step=outage.next_step
                )
        for key in self._outages_since.keys() - since.keys():
            self._problems.clear(Kind.AUTHENTICATION_UNAVAILABLE, key=key)
        self._outages_since = since


def _problem_key(key: ListenerReason) -> str:
    return f"{key.listener} {key.reason}"
