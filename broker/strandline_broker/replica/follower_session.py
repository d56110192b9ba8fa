"""The follower's side of an incremental fetch session (KIP-227). This module does no I/O.

A follower may replicate thousands of partitions from one leader, and most of them are idle. In a session, the leader
remembers the last entry of each partition, so a request lists only the entries that have changed and the partitions that
the leader is to forget.

    no session ──full request, epoch 0──▶ the leader assigns a session id ──only changes, epoch 1, 2, ...──▶ ...
    any session error, or a new connection ──▶ no session

If the leader does not create a session, every request is a full request. Source: Apache Kafka, `FetchSessionHandler`.
"""

from typing import TYPE_CHECKING, Final, final

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline_protocol.fetch import FetchPartition

FetchKey = tuple[bytes, int]
"""(topic id, partition)"""

_INITIAL_EPOCH: Final = 0
"""The session epoch of a full request, which tells the leader to create a new session."""
_MAX_EPOCH: Final = 2**31 - 1
"""The session epoch is a signed 32-bit field."""


class FollowerSession:
    """The fetch session with one leader.

    For each Fetch, the fetcher calls `request` to learn what to send, and `advance` when the response has arrived. An
    *entry* is the part of a request for one partition, with its fetch offset, epochs and size limit. The *epoch* in this
    class numbers the requests of the session, and has nothing to do with leader epochs.
    """

    __slots__ = ("_epoch", "_id", "_sent")

    def __init__(self) -> None:
        self._id = 0  # until the leader assigns an id
        self._epoch = _INITIAL_EPOCH
        self._sent: dict[FetchKey, FetchPartition | None] = {}
        """The last entry of each partition in the session, or None if it must be sent again."""

    @property
    def established(self) -> bool:
        """Whether the next request needs to carry only changes."""
        return self._epoch != _INITIAL_EPOCH

    def reset(self) -> None:
        """Make the next request a full one. It carries the old session id, so that the leader can close that session."""
        self._epoch = _INITIAL_EPOCH
        self._sent.clear()

    def reset_if_known(self, key: FetchKey) -> None:
        """Reset the session if it includes this partition, so that the leader sends the partition's offsets again.

        Within a session, the leader reports a value such as the high watermark only when it changes. A follower that has
        ignored a response, or has taken a new role since, would otherwise never learn the current value.
        """
        if key in self._sent:
            self.reset()

    def repeat(self, key: FetchKey) -> None:
        """Name a partition in the next request even if its entry is unchanged, so that the leader reads it at once."""
        if key in self._sent:
            self._sent[key] = None

    def request(self, changed: dict[FetchKey, FetchPartition], dropped: Iterable[FetchKey]) -> SessionRequest:
        """Return the session's fields for the next request, and remember its entries as sent.

        `changed` has the entries that may have changed. Those that equal the last entry sent are left out. `dropped` names
        the partitions that the leader is to remove from the session. Unless the session is `established`, the request is a
        full one, so `changed` must contain all partitions and `dropped` is ignored.
        """
        if self._epoch == _INITIAL_EPOCH:
            self._sent = dict(changed)
            return SessionRequest(self._id, _INITIAL_EPOCH, _by_topic(changed), [])
        sent = self._sent
        forgotten: dict[bytes, list[int]] = {}
        for key in dropped:
            if key in sent:
                del sent[key]
                topic_id, index = key
                forgotten.setdefault(topic_id, []).append(index)
        updated: dict[bytes, list[FetchPartition]] = {}
        for key, entry in changed.items():
            if sent.get(key) != entry:
                sent[key] = entry
                updated.setdefault(key[0], []).append(entry)
        return SessionRequest(self._id, self._epoch, list(updated.items()), list(forgotten.items()))

    def advance(self, session_id: int) -> None:
        """Advance the session after a successful response. `session_id` is 0 if the leader keeps no session."""
        if session_id == 0:
            self._id = 0
            self.reset()
        elif session_id != self._id or self._epoch == _INITIAL_EPOCH:
            # The leader has created a session, so the following requests can be incremental.
            self._id = session_id
            if self._sent:  # otherwise the session was reset while the request was in flight
                self._epoch = 1
        else:
            # The epoch wraps around to 1, because 0 would start a new session.
            self._epoch = 1 if self._epoch == _MAX_EPOCH else self._epoch + 1


@final
class SessionRequest:
    """The fields of a Fetch request that depend on the session."""

    __slots__ = ("forgotten", "session_epoch", "session_id", "topics")

    def __init__(
        self,
        session_id: int,
        session_epoch: int,
        topics: list[tuple[bytes, list[FetchPartition]]],
        forgotten: list[tuple[bytes, list[int]]],
    ) -> None:
        self.session_id = session_id
        self.session_epoch = session_epoch
        self.topics = topics
        """The entries to send, grouped by topic id."""
        self.forgotten = forgotten
        """The indexes of the partitions to remove from the session, grouped by topic id."""


def _by_topic(entries: dict[FetchKey, FetchPartition]) -> list[tuple[bytes, list[FetchPartition]]]:
    topics: dict[bytes, list[FetchPartition]] = {}
    for (topic_id, _), entry in entries.items():
        topics.setdefault(topic_id, []).append(entry)
    return list(topics.items())
