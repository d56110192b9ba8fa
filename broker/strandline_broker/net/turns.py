"""Divides the event loop's time fairly between connections, so that a busy client cannot delay all others.

One thread handles all requests, validates their batches and performs the TLS handshakes. Without a scheduler, a few
clients that send without pause would hold up other clients' heartbeats and the broker's own timers.

A *turn* is one uninterrupted piece of such work, and a *pass* is one iteration of the event loop. While the loop has
time to spare, work runs at once and only reports its duration. When one pass has used its time budget, the loop is
*contended*, and further work waits in `Turns`. Each pass then serves turns for only `PASS_S`, so sockets, timers and
tasks still run every few milliseconds. A caller does this, or lets `Turns.run` do it:

    if turns.is_contended:
        turns.wait(share, work)
    else:
        turns.run_now(work)

A `Share` is an account to which the time of turns is charged. The next turn goes to the waiting share that has used the
least time (start-time fair queueing). Shares form a tree, and the waiting children of a share get equal parts of its
time. A client therefore gains nothing by opening more connections:

    root ─┬─ authenticated brokers
          ├─ new connections of the inter-broker listener ── hellos, logins
          ├─ new connections of client listeners ── hellos, logins
          └─ clients ── one share per client ── one share per connection

A *hello* is the costly first step of a TLS handshake. *Logins* are the later steps of TLS and SASL.

The only inputs are the loop's clock and the order of calls, so a simulated run is deterministic.

A turn starts no further request after 2 ms, or after 10 ms while no other connection competes. A Produce request can
continue in later turns, but no other request is interrupted. A share saves up to 10 ms of unused time, so a consumer's
heartbeats overtake its fetches. A client is a combination of address, principal and client id. Sending the rest of a
large response takes no turn, and is limited to 4 MiB per connection and pass.
"""

import asyncio
import itertools
from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from typing import Final, NamedTuple, Protocol
from weakref import WeakValueDictionary

from mypy_extensions import mypyc_attr

PASS_S: Final = 0.002
"""A contended pass starts no further turn after this time."""
TURN_S: Final = 0.002
"""A turn starts no further request or batch after this time."""
LONE_TURN_S: Final = 0.01
"""Replaces `TURN_S` while no two connections compete for turns. Longer turns combine more batches into one write."""
_COMPETITION_S: Final = 1.0
"""How long turns stay short after two connections have competed."""
CREDIT_S: Final = 0.01
"""How much unused time an idle share can save up. With this credit, a client that rarely sends goes ahead of all busy
ones. It is also the most that one turn is charged, because a turn may include a pause of the whole process."""

# Breaks ties in the heaps, so that shares with equal used time are served in order of arrival.
_arrivals: Final = itertools.count()


class ClientKey(NamedTuple):
    """What the connections of one client have in common."""

    address: str
    principal: str
    client_id: str | None


@mypyc_attr(weakrefs=True)
class Share:
    """A node in the tree of shares. A leaf holds work in order of arrival, and any other node holds waiting children."""

    __slots__ = ("__weakref__", "_children", "_is_queued", "_parent", "_used_s", "_virtual_time_s", "_work")

    def __init__(self, parent: Share | None = None) -> None:
        self._parent = parent
        self._work: deque[Callable[[], None]] = deque()
        # A heap of (used time, arrival, child).
        self._children: list[tuple[float, int, Share]] = []
        # The time that this share has used. It is comparable only with that of its siblings.
        self._used_s = -CREDIT_S
        # The yardstick for this share's children: about the time that a child would have used if it always had work. It
        # never decreases. A child that was idle is moved up to near this value, or it could claim all the time that it
        # has missed and hold up its siblings for that long.
        self._virtual_time_s = 0.0
        # Whether this share is in its parent's heap or has the current turn.
        self._is_queued = False

    def add(self, work: Callable[[], None]) -> None:
        """Queue work in this leaf, and queue the leaf and its ancestors in their parents unless they are queued already."""
        self._work.append(work)
        share = self
        parent = share._parent
        while parent is not None and not share._is_queued:
            share._is_queued = True
            # A share that was idle keeps at most `CREDIT_S` of the time that it did not use.
            share._used_s = max(share._used_s, parent._virtual_time_s - CREDIT_S)
            heappush(parent._children, (share._used_s, next(_arrivals), share))
            share = parent
            parent = share._parent

    def take(self) -> tuple[Share, Callable[[], None]]:
        """Descend to the leaf that is next, and remove and return its oldest work, together with the leaf.

        Every share on the way leaves its parent's heap. The caller must call `charge` on the leaf after the work, which
        puts them back.
        """
        share = self
        while share._children:
            _, _, share = heappop(share._children)
        return share, share._work.popleft()

    def charge(self, duration_s: float) -> None:
        """Add a finished turn to the used time of this leaf and its ancestors, and requeue those with more work."""
        share = self
        parent = share._parent
        while parent is not None:
            # A new share starts just below the virtual time. If that time stood still, an endless series of new shares
            # would always go first and starve the old ones, so it rises with every turn. With n competing shares, each
            # uses 1/n of the time. The virtual time rises by only half of that, so that a busy share never falls behind
            # it and earns credit.
            rise_s = duration_s / (2 * (len(parent._children) + 1))
            parent._virtual_time_s = max(parent._virtual_time_s + rise_s, share._used_s)
            share._used_s += duration_s
            if share._work or share._children:
                heappush(parent._children, (share._used_s, next(_arrivals), share))
            else:
                share._is_queued = False
            share = parent
            parent = share._parent


class SimulatedLoad(Protocol):
    """Supplies the durations of work on a virtual clock, where work takes no time and the loop would never be contended."""

    def spent_s(self, measured_s: float) -> float:
        """Return the duration of work that ran without waiting."""
        ...

    def charged_s(self, measured_s: float) -> float:
        """Return the duration of a turn."""
        ...

    def call_in_next_pass(self, serve: Callable[[], None]) -> None:
        """Call `serve` once the rest of the current pass has taken its time."""
        ...


class Turns:
    """The scheduler of one event loop.

    The queue needs no limit of its own, because a connection queues at most one read and one validation.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._root = Share()
        self.brokers = Share(self._root)
        newcomers = {internal: Share(self._root) for internal in (False, True)}
        self.hellos = {internal: Share(parent) for internal, parent in newcomers.items()}
        """The shares for the costly first step of TLS handshakes, by whether the listener is internal."""
        self.logins = {internal: Share(parent) for internal, parent in newcomers.items()}
        """The shares for all later steps, so that a login in progress does not wait behind all new ones."""
        self._all_clients = Share(self._root)
        # A client's share is referenced only by the shares of its connections, so its entry disappears with them.
        self._clients: WeakValueDictionary[ClientKey, Share] = WeakValueDictionary()
        self.is_contended = False
        """Whether work must `wait`. Otherwise, the caller runs it at once and calls `spend`."""
        self.turn_s = LONE_TURN_S
        """The current length of a turn."""
        self.simulated_load: SimulatedLoad | None = None
        """None except in tests."""
        self._waiting_count = 0
        # How much longer work may run without waiting. See `spend`.
        self._budget_s = PASS_S
        # Whether a call of `_serve` is pending or running.
        self._is_scheduled = False
        # The last share that waited, other than `brokers`. If a different share waits next, the two compete.
        self._last_waiter: Share | None = None
        # The loop time at which two shares last competed.
        self._competed_at = 0.0

    def new_share(self, client: ClientKey) -> Share:
        """Return a share for one connection of a client."""
        client_share = self._clients.setdefault(client, Share(self._all_clients))
        return Share(client_share)

    def spend(self, duration_s: float) -> None:
        """Report the duration of work that ran without waiting. This is how the loop is found to be contended.

        The loop is contended if a single pass does too much work. Only a callback can tell where a pass ends, and a
        callback in every pass would add to the cost of every request. So there are two budgets of `PASS_S`:

        1. The first may be used up over many passes. `_serve` is then scheduled, and will run in the next pass.
        2. If the second is used up before `_serve` has run, all of that work was in one pass, and the loop is contended.
        """
        if self.simulated_load is not None:
            duration_s = self.simulated_load.spent_s(duration_s)
        self._budget_s -= duration_s
        if self._budget_s < 0:
            if not self._is_scheduled:
                self._budget_s += PASS_S
                self._schedule()
            if self._budget_s < 0:
                self.is_contended = True

    def wait(self, share: Share, work: Callable[[], None]) -> None:
        """Call `work` in a later turn of `share`."""
        share.add(work)
        self._waiting_count += 1
        self.is_contended = True
        # Two different shares that wait one after the other compete, so shorten the turns. Other brokers do not count as
        # competitors.
        if share is not self._last_waiter and share is not self.brokers:
            if self._last_waiter is not None:
                self.turn_s = TURN_S
                self._competed_at = self._loop.time()
            self._last_waiter = share
        if not self._is_scheduled:
            self._schedule()

    def run_now[Result](self, work: Callable[[], Result]) -> Result:
        """Call `work` and count its duration. Use this while the loop is not contended."""
        started_at = self._loop.time()
        try:
            return work()
        finally:
            self.spend(self._loop.time() - started_at)

    async def run[Result](self, share: Share, work: Callable[[], Result]) -> Result:
        """Call `work` at once or in a turn of `share`, and return its result or raise its exception."""
        if not self.is_contended:
            return self.run_now(work)
        outcome: asyncio.Future[Result] = self._loop.create_future()

        def take_turn() -> None:
            if outcome.cancelled():
                return
            try:
                outcome.set_result(work())
            except Exception as error:  # noqa: BLE001  # raised in the caller
                outcome.set_exception(error)

        self.wait(share, take_turn)
        return await outcome

    def _schedule(self) -> None:
        self._is_scheduled = True
        if self.simulated_load is None:
            self._loop.call_soon(self._serve)
        else:
            self.simulated_load.call_in_next_pass(self._serve)

    def _serve(self) -> None:
        """Serve the turns of one pass, and renew the budget."""
        now = self._loop.time()
        pass_end = now + PASS_S
        if now - self._competed_at > _COMPETITION_S:
            self.turn_s = LONE_TURN_S
        # The range is fixed at the start, so work that queues more work cannot keep this loop running.
        for _ in range(self._waiting_count):
            self._waiting_count -= 1
            share, work = self._root.take()
            try:
                work()
            except Exception as error:  # noqa: BLE001  # reported like the failure of any other callback
                self._loop.call_exception_handler({"message": f"{work!r} failed", "exception": error})
            started_at = now
            now = self._loop.time()
            duration_s = min(now - started_at, CREDIT_S)
            if self.simulated_load is not None:
                duration_s = self.simulated_load.charged_s(duration_s)
            share.charge(duration_s)
            if now >= pass_end:
                break
        self._budget_s = PASS_S
        self._is_scheduled = False
        self.is_contended = self._waiting_count > 0
        if self._waiting_count:
            self._schedule()
