"""Tracks which partitions of a consumer's fetch session have changed, so that a fetch does not read the idle ones.

A consumer may have thousands of partitions in its session (`api.fetch_sessions`), of which only a few have new records. To
*scan* a partition is to look at its log for something to send. Scanning all of them in every fetch would cost far more
than sending the records. The fetch handler therefore keeps a `FetchWatch` for the session, in which each partition is in
one of two states:

    changed ──a scan finds nothing to send──▶ idle ──a notification, or a request names the partition──▶ changed

A fetch scans only the changed partitions. A partition is *idle* if the consumer is at its end and has been sent its
current offsets. The watch subscribes to each idle partition, and stays subscribed between fetches. The partition notifies
the watch when the consumer can read further, or when the broker's role for the partition changes, which includes the
partition's deletion and its move to another broker.

Other changes send no notification, for example a new log start offset or a new preferred read replica. A *full scan* of
all partitions finds them. It runs every `FULL_SCAN_INTERVAL_S`, and for every fetch that ends without the records that it
has waited for.

The watch passes notifications on to a parked fetch. If a notification arrives while no fetch is parked, the watch marks the
partition as changed and unsubscribes, because more notifications would add nothing. A session that its client has abandoned
thus costs each partition only one notification.
"""

from math import inf
from typing import TYPE_CHECKING, Final, Generic, TypeVar

from strandline_broker.replica.partition import FetchWaiter, Partition

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from strandline_protocol.fetch import FetchRequest
    from strandline_protocol.produce import TopicKey

FULL_SCAN_INTERVAL_S: Final = 1.0
"""The time after which a fetch scans all partitions again, to find the changes that send no notification."""
READ_COMMITTED: Final = 1
"""The isolation level that reads up to the last stable offset."""
_Target = TypeVar("_Target")


class _Subscription(FetchWaiter, Generic[_Target]):  # noqa: UP046  # mypyc would put Generic first, which fails
    """Passes the notifications of one partition to a watch."""

    __slots__ = ("_target", "_watch", "partition")

    def __init__(self, watch: FetchWatch[_Target], target: _Target, partition: Partition) -> None:
        self._watch = watch
        self._target = target
        self.partition = partition

    def data_arrived(self, byte_count: int) -> None:
        watch = self._watch
        watch.changed[self._target] = None
        if watch.parked is not None:
            watch.parked.data_arrived(byte_count)
        # Test `parked` again, because the call above may have completed that fetch. A count of 0 announces a change of
        # role instead of records. The partition may be closing then, so the subscription ends even if a fetch still waits.
        if watch.parked is None or byte_count == 0:
            watch.unsubscribe(self._target)


class FetchWatch[Target]:
    """The subscriptions of one fetch session, or of one parked fetch that is not incremental.

    A `Target` is a session's entry for one partition.
    """

    __slots__ = ("_full_scan_at", "_is_closed", "_isolation_level", "_subscriptions", "changed", "parked")

    def __init__(self, isolation_level: int) -> None:
        self._isolation_level = isolation_level
        self._subscriptions: dict[Target, _Subscription[Target]] = {}
        self._full_scan_at = -inf
        self._is_closed = False
        self.changed: dict[Target, None] = {}
        """The partitions that are not known to be idle, in the order in which to serve them."""
        self.parked: FetchWaiter | None = None
        """The fetch that is waiting for records, if any.

        A client that reconnects can leave an older fetch parked on its former connection. That fetch is not woken, and
        times out.
        """

    def targets_to_scan(
        self, request: FetchRequest, targets: Mapping[tuple[TopicKey, int], Target], now: float
    ) -> Collection[Target]:
        """Register a newly arrived incremental fetch, and return those of its session's `targets` that it must read.

        It must read all of them if its isolation level is new, if a full scan is due, or if it will not wait.
        """
        if request.isolation_level != self._isolation_level:
            self._unsubscribe_all()
            self._isolation_level = request.isolation_level
        elif now < self._full_scan_at and request.max_wait_ms > 0:
            changed = self.changed
            for key, entries in request.topics:
                for entry in entries:
                    # A request usually names a partition because the last response had records for it. Move the partition
                    # to the end, so that the others go first if the next response cannot hold them all.
                    target = targets.get((key, entry[0]))  # an entry starts with the partition index
                    if (
                        target is not None
                    ):  # None if the same request also removes the partition from the session
                        changed.pop(target, None)
                        changed[target] = None
            return [*changed]
        return self.begin_full_scan(targets.values(), now)

    def begin_full_scan(self, targets: Collection[Target], now: float) -> Collection[Target]:
        """Treat all `targets` as changed, and return them."""
        self._full_scan_at = now + FULL_SCAN_INTERVAL_S
        self.changed = dict.fromkeys(targets)
        return targets

    def mark_idle(self, target: Target, partition: Partition) -> None:
        """Leave a partition out of later scans until it changes."""
        self.changed.pop(target, None)
        subscription = self._subscriptions.get(target)
        if subscription is None or subscription.partition is not partition:
            self.subscribe(target, partition)

    def subscribe(self, target: Target, partition: Partition) -> None:
        """Receive the notifications of `partition`, and end any earlier subscription for `target`.

        A `read_committed` consumer can read further only when the last stable offset advances, so it waits for that
        instead of the high watermark.
        """
        self.unsubscribe(target)
        if self._is_closed:
            return
        subscription = self._subscriptions[target] = _Subscription(self, target, partition)
        if self._isolation_level == READ_COMMITTED:
            partition.wait_for_stable(subscription)
        else:
            partition.fetch_waiters[subscription] = None

    def unsubscribe(self, target: Target) -> None:
        """End the subscription for a target, if there is one."""
        subscription = self._subscriptions.pop(target, None)
        if subscription is not None:
            subscription.partition.fetch_waiters.pop(subscription, None)
            subscription.partition.stable_waiters.pop(subscription, None)

    def forget(self, target: Target) -> None:
        """Stop tracking a partition that has left the session."""
        self.changed.pop(target, None)
        self.unsubscribe(target)

    def _unsubscribe_all(self) -> None:
        for target in tuple(self._subscriptions):
            self.unsubscribe(target)

    def close(self) -> None:
        """End all subscriptions permanently, and complete the parked fetch, which nothing else would wake."""
        self._is_closed = True
        self._unsubscribe_all()
        self.changed.clear()
        if self.parked is not None:
            self.parked.data_arrived(0)
