"""Sends each request to the right broker of a cluster: a partition's leader, a group's coordinator, or any broker.

`Cluster` borrows a connection, encodes the body in the newest version that both sides support, and decodes the response.
If the response asks the client to slow down because of a quota, the call waits before it returns, except for `append`.

The known leaders change only in `Cluster.refresh`. The owner calls it before the first request to a leader, and again
after a request has failed, because the leader may have changed.
"""

import asyncio
import base64
import contextlib
import datetime
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from typing import Any, Final, NamedTuple

from strandline_client.kafka.apis import READ_APIS, VERSIONS
from strandline_client.kafka.connections import Connections
from strandline_client.kafka.endpoint import Address
from strandline_client.kafka.errors import RequestError, ResponseError, result_of
from strandline_client.kafka.model import Key, KeyType
from strandline_protocol import append_mirrored, cold, schema
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

TIMEOUT_S: Final = 10.0
_MAX_THROTTLE_S: Final = 30.0
"""The longest wait after a response, even if the broker requests a longer one."""
_MAX_ELEMENTS: Final = 5_000_000
"""The most array elements that are decoded from one response, which limits the memory that a response can take.

The metadata of a partition has about seven elements, so this is enough for about 700,000 partitions.
"""
_CONCURRENT_REQUESTS: Final = 8
_MAX_COORDINATORS: Final = 50_000
_BATCHED_COORDINATORS_VERSION: Final = 4
"""The first version of FindCoordinator that accepts several keys in one request (KIP-699)."""
_KEYS_PER_REQUEST: Final = 1000
"""The most group ids or transactional ids in one FindCoordinator request."""
_READER_METADATA_VERSIONS: Final = range(8, VERSIONS[ApiKey.METADATA].stop)
"""The versions from Kafka 2.3 on. Requiring them rejects an older cluster before a mirror creates its topics."""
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


class Coordinator(NamedTuple):
    """The broker that coordinates a group or a transactional id."""

    broker: int
    address: Address


class Cluster:
    """The client of one cluster. All coroutines raise RequestError, and none retries a rejected request."""

    def __init__(
        self,
        connections: Connections,
        permitted: Iterable[ApiKey] = READ_APIS,
        expected_id: str | None = None,
        *,
        timeout_s: float = TIMEOUT_S,
        rotates: bool = True,
    ) -> None:
        """Allow only the `permitted` APIs. Sending another one is a bug, and raises AssertionError.

        With `expected_id`, reading the metadata fails unless the cluster has this id. `timeout_s` is the default for a
        request. With `rotates`, the brokers take turns at the requests that any broker can serve, so that one broker
        with stale metadata cannot mislead the client for long.
        """
        self.side = connections.side
        self.connections = connections
        self.id: str | None = None
        """The cluster id, or None until the first metadata has arrived."""
        self.topics: dict[str, TopicInfo] = {}
        """The selected topics, as of the last metadata."""
        self.topic_errors: dict[str, RequestError] = {}
        """Topics that may exist but were not described, because access is denied or they are unavailable."""
        self.brokers: dict[int, Address] = {}
        """The address of each broker, as of the last metadata."""
        self.stale = asyncio.Event()
        """Set when the metadata seems to be out of date. A mirror then reads it before the next regular time."""
        self.throttled_responses = 0
        """The number of responses that have asked the client to slow down."""
        self._versions = {api: VERSIONS[api] for api in permitted}
        self._expected_id = expected_id
        self._timeout_s = timeout_s
        self._rotates = rotates
        self._coordinators: dict[str, Coordinator] = {}
        self._address_index = 0
        """Selects the address for a request that any broker can serve, modulo the number of candidates."""

    # -- leaders -----------------------------------------------------------------------------------------------------

    async def refresh(
        self,
        names: Collection[str] | None,
        selected: Callable[[str], bool] = lambda _: True,
        expected: Collection[str] = (),
    ) -> None:
        """Read the metadata again, and replace `topics` and `topic_errors`. This also closes long-idle connections.

        `names` has the topics to request, or is None to list all topics. Of the topics in the response, the client
        keeps those whose name `selected` accepts, except for internal topics.

        `expected` matters only if all topics are listed. It names topics that the caller believes to exist. If the list
        lacks such a topic, or one that the client knew before, a second request finds out why.
        """
        self.connections.expire()
        response = await self._read_leaders(names)
        if names is None:
            # The list of all topics silently omits some that exist, such as those that the user may not describe. Only
            # a request by name returns an error code that tells such a topic from a deleted one.
            listed = {topic.name for topic in response.topics if selected(topic.name)}
            missing = {*self.topics, *self.topic_errors, *expected} - listed
            if missing:
                response = await self._read_leaders(listed | missing)
        self.topics, self.topic_errors = {}, {}
        for topic in response.topics:
            if topic.is_internal or not selected(topic.name):
                continue
            if topic.partitions:
                self.topics[topic.name] = _topic_info(topic)
            elif topic.error_code in (ErrorCode.TOPIC_AUTHORIZATION_FAILED, ErrorCode.LEADER_NOT_AVAILABLE):
                self.topic_errors[topic.name] = ResponseError(self.side, topic)

    async def _read_leaders(self, names: Collection[str] | None) -> Any:
        for _ in range(_METADATA_ATTEMPTS - 1):
            with contextlib.suppress(RequestError):
                return await self.read_metadata(names, versions=_READER_METADATA_VERSIONS)
        return await self.read_metadata(names, versions=_READER_METADATA_VERSIONS)

    async def read_metadata(
        self,
        names: Collection[str] | None,
        *,
        with_operations: bool = False,
        versions: range | None = None,
        broker_id: int | None = None,
    ) -> Any:
        """Return the Metadata response for these topics, or for all if `names` is None. Keep its cluster id and brokers."""
        body = {
            "topics": None if names is None else [{"name": name} for name in sorted(names)],
            "allow_auto_topic_creation": False,
            "include_topic_authorized_operations": with_operations,
        }
        response = await self.send(ApiKey.METADATA, body, broker_id, TIMEOUT_S, versions=versions)
        if not response.brokers:
            raise RequestError(self.side, "no broker is ready")
        if self._expected_id is not None and response.cluster_id != self._expected_id:
            message = f"its settings lead to the cluster {response.cluster_id} instead of {self._expected_id}"
            raise RequestError(self.side, message)
        self.id = response.cluster_id or "unknown"
        self.brokers = {broker.node_id: (broker.host, broker.port) for broker in response.brokers}
        return response

    async def describe(self, names: Collection[str]) -> dict[str, TopicInfo]:
        """Return the current metadata of the named topics, without changing `topics`.

        A topic that does not exist is omitted. A topic that exists but is not available yet raises RequestError.
        """
        response = await self.read_metadata(names)
        for topic in response.topics:
            if topic.error_code == ErrorCode.LEADER_NOT_AVAILABLE:
                raise ResponseError(self.side, topic)
        return {topic.name: _topic_info(topic) for topic in response.topics if topic.partitions}

    def require_topic(self, name: str, absence: str = "the topic does not exist") -> TopicInfo:
        """Return a topic as of the last `refresh`. Raises RequestError, with the message `absence` if there is none."""
        if name in self.topic_errors:
            raise self.topic_errors[name]
        if name not in self.topics:
            raise RequestError(self.side, absence, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        return self.topics[name]

    def leader(self, key: Key) -> Leader:
        """Return a partition's leader, as of the last `refresh`. An unknown partition has the broker id -1."""
        topic = self.topics.get(key[0])
        if topic is None:
            return _NO_LEADER
        return topic.leaders.get(key[1], _NO_LEADER)

    def by_leader(self, keys: Iterable[Key]) -> dict[int, list[Key]]:
        """Group partitions by the id of their leader."""
        keys_by_leader: dict[int, list[Key]] = {}
        for key in keys:
            keys_by_leader.setdefault(self.leader(key).broker, []).append(key)
        return keys_by_leader

    # -- coordinators ------------------------------------------------------------------------------------------------

    async def find_coordinators(
        self, keys: Collection[str], key_type: KeyType
    ) -> dict[str, Coordinator | RequestError]:
        """Return the coordinator or an error for each group id or transactional id, sorted by that id."""
        names = sorted(set(keys))
        is_batched = len(names) > 1 and await self.supports(
            ApiKey.FIND_COORDINATOR, _BATCHED_COORDINATORS_VERSION
        )
        batch_size = _KEYS_PER_REQUEST if is_batched else 1
        omitted = RequestError(self.side, "no coordinator is available", ErrorCode.COORDINATOR_NOT_AVAILABLE)
        results: dict[str, Coordinator | RequestError] = dict.fromkeys(names, omitted)
        for start in range(0, len(names), batch_size):
            batch = names[start : start + batch_size]
            # The body has the fields of both forms, and the encoder uses those of the negotiated version. Older
            # versions take one `key`, and the response itself describes its coordinator. Newer versions take
            # `coordinator_keys`, and the response has a row for each key.
            body = {"key_type": key_type, "key": batch[0], "coordinator_keys": batch}
            response = await self.send(ApiKey.FIND_COORDINATOR, body)
            for row in getattr(response, "coordinators", [response]):
                name = getattr(row, "key", batch[0])
                if row.error_code:
                    results[name] = ResponseError(self.side, row)
                else:
                    results[name] = Coordinator(row.node_id, (row.host, row.port))
        return results

    async def coordinator(self, group: str) -> Coordinator:
        """Return a group's coordinator. It is cached until a request to it fails."""
        if group not in self._coordinators:
            results = await self.find_coordinators([group], KeyType.GROUP)
            if len(self._coordinators) >= _MAX_COORDINATORS:
                self.forget_coordinators()
            self._coordinators[group] = result_of(results[group])
        return self._coordinators[group]

    def forget_coordinators(self) -> None:
        """Make the next request for each group look up its coordinator."""
        self._coordinators.clear()

    async def send_to_coordinator[T](
        self, group: str, api: ApiKey, body: Mapping[str, Any], read: Callable[[Any], T]
    ) -> T:
        """Send a request to a group's coordinator, and return `read(response)`.

        `read` should raise RequestError for an error code in the response. It runs inside this method so that an error
        such as NOT_COORDINATOR also removes the cached address.
        """
        try:
            coordinator = await self.coordinator(group)
            response = await self._send(coordinator.address, api, body, self._timeout_s)
            return read(response)
        except RequestError:
            # The coordinator may have moved, so the next request looks it up again.
            self._coordinators.pop(group, None)
            raise

    # -- sending -----------------------------------------------------------------------------------------------------

    def prefer_next_broker(self) -> None:
        """Choose another broker for the requests that any broker can serve."""
        self._address_index += 1

    async def supports(self, api: ApiKey, version: int) -> bool:
        """Return whether a broker of the cluster supports a version of an API."""
        async with self.connections.use(await self._any_address(), TIMEOUT_S) as connection:
            return version in connection.versions.get(api, ())

    async def send(
        self,
        api: ApiKey,
        body: Mapping[str, Any],
        broker: int | None = None,
        timeout_s: float | None = None,
        *,
        versions: range | None = None,
    ) -> Any:
        """Send a request to the broker with this id, or to any broker if `broker` is None, and return the response.

        The caller checks the error codes in the response. `versions` restricts the versions for this request.
        """
        address = await self._any_address() if broker is None else self._address(broker)
        return await self._send(address, api, body, timeout_s or self._timeout_s, versions)

    async def _send(
        self,
        address: Address,
        api: ApiKey,
        body: Mapping[str, Any],
        timeout_s: float,
        versions: range | None = None,
    ) -> Any:
        self._require_permitted(api)
        async with self.connections.use(address, timeout_s) as connection:
            offered = connection.versions.get(api, range(0))
            usable = [version for version in self._versions[api] if versions is None or version in versions]
            version = max((version for version in usable if version in offered), default=None)
            if version is None:
                message = f"the broker lacks {api.display_name} version {usable[0]}"
                raise RequestError(self.side, message, ErrorCode.UNSUPPORTED_VERSION)
            request_body = cold.encode_request_body(api, version, body)
            cursor = schema.Cursor(await connection.peer.request(api, version, request_body), 0)
            cursor.budget = _MAX_ELEMENTS
            response = schema.read_message(schema.struct_of(api, version, is_request=False), cursor)
            throttle_s = getattr(response, "throttle_time", datetime.timedelta()).total_seconds()
            self.connections.note_throttle(connection, throttle_s)
        if throttle_s > 0:  # KIP-219
            self.throttled_responses += 1
            await asyncio.sleep(min(throttle_s, _MAX_THROTTLE_S))
        return response

    async def append(
        self, broker: int, request: append_mirrored.AppendMirroredRequest
    ) -> append_mirrored.AppendMirroredResponse:
        """Send AppendMirrored, Strandline's form of Produce that keeps offsets. The response has a result for each append.

        The caller must send this broker no records until the response's throttle has ended.
        """
        self._require_permitted(ApiKey.PRODUCE)
        async with self.connections.use(
            self._address(broker), TIMEOUT_S + request.timeout_ms / 1000
        ) as connection:
            body = await connection.peer.request(
                append_mirrored.APPEND_MIRRORED_KEY,
                append_mirrored.VERSION,
                append_mirrored.encode_request_body(request),
            )
            response = append_mirrored.decode_response_body(body)
            self.connections.note_throttle(connection, response.throttle_time_ms / 1000)
        if len(response.results) != len(request.appends):
            raise RequestError(self.side, "the response to AppendMirrored is incomplete")
        return response

    def _require_permitted(self, api: ApiKey) -> None:
        if api not in self._versions:
            raise AssertionError(f"this client must not send {api.display_name} to the {self.side}")

    def _address(self, broker: int) -> Address:
        """Return the address of a broker. An unknown id marks the metadata as stale, and raises RequestError."""
        if broker not in self.brokers:
            # Callers usually pass the id of a partition's leader, which is -1 while the partition has none.
            self.stale.set()
            raise RequestError(self.side, "the partition has no leader", ErrorCode.LEADER_NOT_AVAILABLE)
        return self.brokers[broker]

    async def _any_address(self) -> Address:
        """Return an address that has not failed recently, preferring the known brokers to the bootstrap addresses."""
        if self._rotates:
            self.prefer_next_broker()
        bootstrap = await self.connections.bootstrap()
        for addresses in (list(self.brokers.values()), bootstrap):
            working = [address for address in addresses if not self.connections.failed_recently(address)]
            if working:
                return working[self._address_index % len(working)]
        # Every address has failed recently, so any of them may be tried again.
        everything = [*bootstrap, *self.brokers.values()]
        return everything[self._address_index % len(everything)]


async def for_each[T](items: Iterable[T], work: Callable[[T], Awaitable[None]]) -> None:
    """Run `work` for all items, a few at a time. `work` must handle its own RequestErrors."""
    remaining = iter(list(items))

    async def worker() -> None:
        for item in remaining:
            await work(item)

    async with asyncio.TaskGroup() as tasks:
        workers = [tasks.create_task(worker()) for _ in range(_CONCURRENT_REQUESTS)]
        # A TaskGroup cancels its tasks in the order of their addresses, which a simulation could not repeat.
        await asyncio.gather(*workers, return_exceptions=True)
