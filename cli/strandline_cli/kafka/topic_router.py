"""Keeps track of the leaders of partitions, so that Strandline's own Kafka client can read and write records.

Fetch, ListOffsets and Produce requests must go to a partition's leader. `TopicRouter` is a `Router` that also keeps the
metadata of the topics that its owner selects:

    await router.refresh(["orders"], selected=lambda name: True)
    leader = router.leader(("orders", 0))
    response = await router.send(ApiKey.FETCH, body, leader.broker)

The metadata changes only in `TopicRouter.refresh`. The owner calls it before the first request to a leader, and again
after a request has failed, because the leader may have changed.
"""

from __future__ import annotations

import base64
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, NamedTuple

from strandline_broker.errors import ErrorCode
from strandline_broker.wire.apis import ApiKey
from strandline_cli.kafka.connections import Connections
from strandline_cli.kafka.endpoint import Address
from strandline_cli.kafka.errors import RequestError, error_of
from strandline_cli.kafka.model import Key
from strandline_cli.kafka.router import Router

_METADATA_ATTEMPTS: Final = 3
"""How often a Metadata request is tried. The attempts go to the brokers in turn, so one that is down does no harm."""
_NO_ID: Final = bytes(16)


class Leader(NamedTuple):
    """A partition's leader. `broker` is -1 if there is none."""

    broker: int
    epoch: int


_NO_LEADER: Final = Leader(broker=-1, epoch=-1)


class TopicInfo(NamedTuple):
    """A topic's id and leaders. The id consists of zero bytes if the cluster is too old to have topic ids."""

    id: bytes
    leaders: Mapping[int, Leader]
    """By partition index."""

    @property
    def id_text(self) -> str:
        """The id as Kafka's tools print it."""
        return base64.urlsafe_b64encode(self.id).decode().rstrip("=")


def _topic_info(topic: Any) -> TopicInfo:
    leaders = {row.partition_index: Leader(row.leader_id, row.leader_epoch) for row in topic.partitions}
    topic_id = getattr(topic, "topic_id", None)  # since Metadata version 10
    return TopicInfo(topic_id.bytes if topic_id else _NO_ID, leaders)


class TopicRouter(Router):
    """A router that knows the leaders of selected topics, as of the last `refresh`.

    If `expected_id` is given, `refresh` fails unless the cluster has this id. That protects the owner from settings
    that lead to the wrong cluster.
    """

    def __init__(
        self,
        side: str,
        connections: Connections,
        versions: Mapping[ApiKey, range],
        expected_id: str | None = None,
    ) -> None:
        super().__init__(side, connections, versions)
        self._expected_id = expected_id
        self.id: str | None = None
        """The cluster id, or None until the first metadata has arrived."""
        self.topics: dict[str, TopicInfo] = {}
        """The selected topics, as of the last metadata."""
        self.topic_errors: dict[str, RequestError] = {}
        """Topics that may exist but were not described, because access is denied or they are unavailable."""

    async def refresh(
        self, names: Collection[str] | None, selected: Callable[[str], bool], expected: Collection[str] = ()
    ) -> None:
        """Read the metadata again, and replace `topics` and `topic_errors`. This also closes long-idle connections.

        `names` has the topics to request, or is None to list all topics. Of the topics in the response, the router
        keeps those whose name `selected` accepts, except for internal topics.

        `expected` matters only if all topics are listed. It names topics that the caller believes to exist. If the list
        lacks such a topic, or one that the router knew before, a second request finds out why.
        """
        self.connections.expire()
        response = await self._read_metadata(names)
        if names is None:
            # The list of all topics silently omits some that exist, such as those that the user may not describe. Only
            # a request by name returns an error code that tells such a topic from a deleted one.
            listed = {topic.name for topic in response.topics if selected(topic.name)}
            missing = {*self.topics, *self.topic_errors, *expected} - listed
            if missing:
                response = await self._read_metadata(listed | missing)
        self.topics, self.topic_errors = {}, {}
        for topic in response.topics:
            if topic.is_internal or not selected(topic.name):
                continue
            if topic.partitions:
                self.topics[topic.name] = _topic_info(topic)
            elif topic.error_code in (ErrorCode.TOPIC_AUTHORIZATION_FAILED, ErrorCode.LEADER_NOT_AVAILABLE):
                self.topic_errors[topic.name] = error_of(self.side, topic)

    async def _read_metadata(self, names: Collection[str] | None) -> Any:
        """Return a Metadata response, and keep its cluster id and brokers."""
        topics = None if names is None else [{"name": name} for name in sorted(names)]
        for attempts_left in reversed(range(_METADATA_ATTEMPTS)):
            try:
                response = await self.send(
                    ApiKey.METADATA, {"topics": topics, "allow_auto_topic_creation": False}
                )
                break
            except RequestError:
                if not attempts_left:
                    raise
        if not response.brokers:
            raise RequestError(self.side, "no broker is ready")
        if self._expected_id is not None and response.cluster_id != self._expected_id:
            message = f"its settings lead to the cluster {response.cluster_id} instead of {self._expected_id}"
            raise RequestError(self.side, message)
        self.id = response.cluster_id or "unknown"
        self.update_brokers(response)
        return response

    async def describe(self, names: Collection[str]) -> dict[str, TopicInfo]:
        """Return the current metadata of the named topics, without changing the metadata that the router keeps.

        A topic that does not exist is omitted. A topic that exists but is not available yet raises RequestError.
        """
        body = {"topics": [{"name": name} for name in names], "allow_auto_topic_creation": False}
        response = await self.send(ApiKey.METADATA, body)
        for topic in response.topics:
            if topic.error_code == ErrorCode.LEADER_NOT_AVAILABLE:
                raise error_of(self.side, topic)
        return {topic.name: _topic_info(topic) for topic in response.topics if topic.partitions}

    def leader(self, key: Key) -> Leader:
        """Return a partition's leader, as of the last `refresh`. An unknown partition has the broker id -1."""
        topic = self.topics.get(key[0])
        if topic is None:
            return _NO_LEADER
        return topic.leaders.get(key[1], _NO_LEADER)

    async def _any_address(self) -> Address:
        """Return the brokers in turn, so that one broker with stale metadata cannot mislead the client for long."""
        self.prefer_next_broker()
        return await super()._any_address()
