"""Share sessions: the partitions that a member fetches from this broker, and the order of its requests.

A member of a share group has one *session* with each broker from which it fetches. The session remembers the member's
partitions, so that a request names only the changes. It also tells the broker when the member is gone, so that the records
that the member has locked can be delivered to others.

Each request carries a session *epoch*. A ShareFetch with epoch 0 opens a session, and the following requests count 1, 2, 3
and so on. The member's locks depend on how it stops using a partition:

| event | the member's locked records |
|---|---|
| a request has epoch -1, or the connection closes | are released, and the delivery counts as an attempt |
| the member removes the partition from its session | stay locked |
| the member replaces its session by sending epoch 0 again | stay locked |

A member must always learn that its session has ended, because it would otherwise rely on locks that it has lost. A session
is therefore bound to the connection on which the member last fetched, whose closing the member notices. A ShareFetch on
another connection moves the session there, but a ShareAcknowledge does not. In Kafka, a session stays with the connection
that opened it. Unlike fetch sessions, share sessions are never evicted.

Only the principal that opened a session may use or replace it, because member ids are no secret. Kafka does not check this.

Source: Apache Kafka 4.2, `SharePartitionManager`, `ShareSessionCache`.
"""

import logging
from collections import OrderedDict
from typing import TYPE_CHECKING, Final

from strandline_broker.limits import LimitReached, RateLimitedLog
from strandline_protocol.errors import ErrorCode, KafkaError, quoted

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from strandline_broker.net.connection import Connection
    from strandline_broker.share_delivery.leader import SharePartitionLeader
    from strandline_protocol.share import TopicIdPartition

INITIAL_EPOCH: Final = 0
FINAL_EPOCH: Final = -1
MAX_SESSION_PARTITIONS: Final = 500_000
"""Most partitions in all share sessions together."""
MAX_PARTITIONS_PER_SESSION: Final = 20_000
"""Most partitions in one session. It limits the work of a fetch, which examines even partitions that do not exist."""
MAX_SESSIONS_PER_CONNECTION: Final = 8
"""A client has one session on a connection. The limit keeps one connection from using up the sessions of the broker."""
_MAX_EPOCH: Final = (1 << 31) - 1


class SessionPartition:
    """Links one partition of a session to its share partition.

    The entry starts without a link. A fetch attaches it, and attaches it again if the share partition was replaced.
    """

    __slots__ = ("leader", "number", "reported")

    def __init__(self) -> None:
        self.leader: SharePartitionLeader | None = None
        """The share partition that delivers the records, or None while the session is not attached to one."""
        self.number = 0
        """The number that `leader` gave this session, by which it knows whether the session may get records yet."""
        self.reported: ErrorCode | None = None
        """The fetch error that the member last received for this partition."""

    @property
    def is_served(self) -> bool:
        """Whether the share partition may deliver records to this session."""
        return self.leader is not None and self.leader.serves(self.number)

    def attach(self, leader: SharePartitionLeader) -> None:
        """Start using a share partition."""
        self.number = leader.add_session()
        self.leader = leader

    def detach(self) -> None:
        """Stop using the share partition. The member keeps its locks until it acknowledges the records or they expire."""
        leader, self.leader = self.leader, None
        if leader is not None:
            leader.remove_session(None)

    def detach_and_release(self, member_id: str) -> int:
        """Stop using the share partition, unlock the member's records, and return how many there were."""
        leader, self.leader = self.leader, None
        if leader is None:
            return 0
        return leader.remove_session(member_id)


class ShareSession:
    """One member's session. `partitions` are in the order in which the next fetch tries them."""

    __slots__ = (
        "connection",
        "group_id",
        "member_id",
        "next_epoch",
        "partitions",
        "principal",
        "revision",
    )

    def __init__(self, group_id: str, member_id: str, connection: Connection) -> None:
        self.group_id = group_id
        self.member_id = member_id
        self.connection = connection
        self.principal = connection.principal
        self.next_epoch = INITIAL_EPOCH + 1
        self.partitions: OrderedDict[TopicIdPartition, SessionPartition] = OrderedDict()
        self.revision = 0
        """A number that rises with each request, and when the session ends.

        A waiting fetch compares it with the value at its arrival. If it has risen, the fetch is outdated and must not
        acquire records, because the member may no longer read its response.
        """


class ShareSessions:
    """The share sessions of one broker."""

    def __init__(self, max_sessions: int, log: RateLimitedLog) -> None:
        self._log = log
        self.max_sessions = max_sessions
        self._sessions: dict[tuple[str, str], ShareSession] = {}
        """By group id and member id."""
        self._by_connection: dict[Connection, dict[ShareSession, None]] = {}
        """The sessions that end when each connection closes, as an ordered set."""
        self._partition_count = 0
        """The partitions of all sessions together, which `MAX_SESSION_PARTITIONS` limits."""

    def __len__(self) -> int:
        return len(self._sessions)

    def sizes(self) -> list[tuple[str, int]]:
        """Return the group id and the number of partitions of each session."""
        return [(group_id, len(session.partitions)) for (group_id, _), session in self._sessions.items()]

    def open(
        self, group_id: str, member_id: str, connection: Connection, names: Collection[TopicIdPartition]
    ) -> ShareSession:
        """Open a session in place of the member's earlier one. Raises KafkaError."""
        former = self._find_for_connection(group_id, member_id, connection)
        if former is not None:
            self._remove(former, "the member opened a new one", release=False)
        if len(self._sessions) >= self.max_sessions:
            raise LimitReached(
                "share_sessions",
                ErrorCode.SHARE_SESSION_LIMIT_REACHED,
                f"The broker has {self.max_sessions} share sessions. Raise group.share.max.share.sessions.",
            )
        session = self._sessions[group_id, member_id] = ShareSession(group_id, member_id, connection)
        self._by_connection.setdefault(connection, {})[session] = None
        self.update(session, names, ())
        return session

    def resume(self, group_id: str, member_id: str, connection: Connection, epoch: int) -> ShareSession:
        """Return the session for a request after the first, and advance its epoch.

        Any fetch that still waits in this session becomes outdated. Raises KafkaError if there is no session, or if `epoch`
        is neither the next one nor `FINAL_EPOCH`.
        """
        if epoch == INITIAL_EPOCH:
            raise KafkaError(ErrorCode.INVALID_SHARE_SESSION_EPOCH, "Only ShareFetch opens a share session.")
        session = self._find_for_connection(group_id, member_id, connection)
        if session is None:
            text = f"share group {quoted(group_id)}: member {quoted(member_id)} uses a session that does not exist"
            self._log.log(logging.INFO, "session-not-found", f"{text}, on {connection}")
            raise KafkaError(ErrorCode.SHARE_SESSION_NOT_FOUND)
        if epoch not in (session.next_epoch, FINAL_EPOCH):
            raise KafkaError(
                ErrorCode.INVALID_SHARE_SESSION_EPOCH,
                f"Expected epoch {session.next_epoch}, but got {epoch}.",
            )
        session.next_epoch = session.next_epoch % _MAX_EPOCH + 1  # wraps to 1, because 0 opens a session
        session.revision += 1
        return session

    def move(self, session: ShareSession, connection: Connection) -> None:
        """Make a session end with the connection on which its member fetches now."""
        if session.connection is not connection:
            self._unbind(session)
            session.connection = connection
            self._by_connection.setdefault(connection, {})[session] = None

    def _find_for_connection(
        self, group_id: str, member_id: str, connection: Connection
    ) -> ShareSession | None:
        """Return a member's session, or None, after checking that this connection may use or open it.

        Raises KafkaError if the session belongs to another principal, or if it would take the connection beyond
        `MAX_SESSIONS_PER_CONNECTION`.
        """
        session = self._sessions.get((group_id, member_id))
        if session is not None and session.principal != connection.principal:
            raise KafkaError(
                ErrorCode.SHARE_SESSION_NOT_FOUND,
                "Another principal has a share session with this member id.",
            )
        connection_sessions = self._by_connection.get(connection, ())
        if len(connection_sessions) >= MAX_SESSIONS_PER_CONNECTION and session not in connection_sessions:
            raise LimitReached(
                "share_sessions",
                ErrorCode.SHARE_SESSION_LIMIT_REACHED,
                f"The connection has {MAX_SESSIONS_PER_CONNECTION} share sessions. Use one connection for each member.",
            )
        return session

    def update(
        self, session: ShareSession, added: Iterable[TopicIdPartition], forgotten: Iterable[TopicIdPartition]
    ) -> None:
        """Add and remove partitions. Beyond the limit, ends the session and raises SHARE_SESSION_LIMIT_REACHED."""
        partitions = session.partitions
        for name in added:
            if name in partitions:
                continue
            if (
                self._partition_count >= MAX_SESSION_PARTITIONS
                or len(partitions) >= MAX_PARTITIONS_PER_SESSION
            ):
                self.close(session, "it reached the limit on partitions")
                raise LimitReached(
                    "share_session_partitions",
                    ErrorCode.SHARE_SESSION_LIMIT_REACHED,
                    f"A share session may have {MAX_PARTITIONS_PER_SESSION} partitions, and all sessions of a broker "
                    f"{MAX_SESSION_PARTITIONS}. Subscribe to fewer topics, or add brokers.",
                )
            partitions[name] = SessionPartition()
            self._partition_count += 1
        for name in forgotten:
            entry = partitions.pop(name, None)
            if entry is not None:
                self._partition_count -= 1
                entry.detach()

    def close(self, session: ShareSession, reason: str) -> None:
        """End a session and release its member's records."""
        self._remove(session, reason, release=True)

    def connection_lost(self, connection: Connection) -> None:
        """End the sessions of a closed connection."""
        for session in tuple(self._by_connection.get(connection, ())):
            self.close(session, f"{connection} was closed")

    def _remove(self, session: ShareSession, reason: str, *, release: bool) -> None:
        """End a session. Unless `release` is set, the member keeps its locks on records."""
        del self._sessions[session.group_id, session.member_id]
        self._unbind(session)
        session.revision += 1
        self._partition_count -= len(session.partitions)
        member_id = session.member_id
        released = 0
        for entry in session.partitions.values():
            if release:
                released += entry.detach_and_release(member_id)
            else:
                entry.detach()
        session.partitions.clear()
        text = f"share group {quoted(session.group_id)}: the session of member {quoted(member_id)} ends, because {reason}"
        self._log.log(logging.INFO, "session-end", f"{text}; {released} records are released")

    def _unbind(self, session: ShareSession) -> None:
        sessions = self._by_connection[session.connection]
        del sessions[session]
        if not sessions:
            del self._by_connection[session.connection]
