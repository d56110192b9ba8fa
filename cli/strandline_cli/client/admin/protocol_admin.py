"""Sends the admin requests that librdkafka lacks, such as those for share groups, quotas and transactions.

Strandline's own Kafka client (`kafka`) can send these requests, but it is asynchronous and does not retry.
Commands are ordinary blocking code. `ProtocolAdmin` connects the two: it runs the client on a private event loop for
the duration of each call, retries temporary errors, and turns failures into ClickException.

    with connect(target) as admin:
        response = admin.send(ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS, {"users": None})
        check(response)

A request body is a dict of fields, and a response is an object with one attribute per field (see
`strandline_broker.wire.cold`). Sending does not raise for the error codes inside a response, so the caller uses
`check`.

Some requests must go to a partition's leader or to a coordinator, and these roles can move to another broker at any
time. For such a request, pass `ProtocolAdmin.retrying` a function that finds the broker, calls
`ProtocolAdmin.send_once` and checks the response. Each retry then finds the broker again.
"""

from __future__ import annotations

import contextlib
import random
import threading
import time
import weakref
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from enum import IntEnum
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from strandline_broker.errors import EncodeError, ErrorCode
from strandline_broker.wire.apis import ApiKey
from strandline_cli.client import denials
from strandline_cli.client.connection import TIMEOUT_S, Target
from strandline_cli.client.positions import Partition
from strandline_cli.client.results import NoResponseError
from strandline_cli.kafka.errors import RequestError

if TYPE_CHECKING:
    from strandline_cli.kafka.router import Router

T = TypeVar("T")
_RETRY_S: Final = 0.2
"""The pause between two attempts."""
_BATCHED_COORDINATORS_VERSION: Final = 4
"""The first version of FindCoordinator that accepts several keys in one request (KIP-699)."""
_KEYS_PER_REQUEST: Final = 1000
"""The most group ids or transactional ids in one FindCoordinator request."""
# The versions of each API that this client can send.
_VERSIONS: Final = {
    ApiKey.METADATA: range(4, 13),
    ApiKey.FIND_COORDINATOR: range(1, 5),
    ApiKey.LIST_OFFSETS: range(9, 10),
    ApiKey.LIST_GROUPS: range(6),
    ApiKey.DESCRIBE_CONFIGS: range(1, 5),
    ApiKey.DESCRIBE_LOG_DIRS: range(1, 5),
    ApiKey.OFFSET_FETCH: range(8, 9),
    ApiKey.OFFSET_DELETE: range(1),
    ApiKey.DELETE_RECORDS: range(3),
    ApiKey.DELETE_ACLS: range(1, 4),
    ApiKey.DESCRIBE_CLIENT_QUOTAS: range(2),
    ApiKey.ALTER_CLIENT_QUOTAS: range(2),
    ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: range(1),
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: range(1),
    ApiKey.LIST_TRANSACTIONS: range(1),
    ApiKey.DESCRIBE_TRANSACTIONS: range(1),
    ApiKey.DESCRIBE_PRODUCERS: range(1),
    ApiKey.INIT_PRODUCER_ID: range(3),
    ApiKey.WRITE_TXN_MARKERS: range(1, 2),
    # Version 0 belongs to the early access of Kafka 4.0.
    ApiKey.SHARE_GROUP_DESCRIBE: range(1, 2),
    ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS: range(2),
    ApiKey.ALTER_SHARE_GROUP_OFFSETS: range(1),
    ApiKey.DELETE_SHARE_GROUP_OFFSETS: range(1),
}
_COORDINATOR_MOVING: Final = frozenset(
    {ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS}
)
"""The errors that occur while a group or a transactional id changes its coordinator."""
RETRIABLE: Final = _COORDINATOR_MOVING | {
    ErrorCode.CONCURRENT_TRANSACTIONS,
    ErrorCode.KAFKA_STORAGE_ERROR,
    ErrorCode.LEADER_NOT_AVAILABLE,
    ErrorCode.NOT_CONTROLLER,
    ErrorCode.NOT_ENOUGH_REPLICAS,
    ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.REPLICA_NOT_AVAILABLE,
    ErrorCode.REQUEST_TIMED_OUT,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
}
"""The errors that usually end without the user's help, so that `ProtocolAdmin.retrying` tries again."""


class KeyType(IntEnum):
    """The kinds of coordinators, numbered as in FindCoordinator."""

    GROUP = 0
    TRANSACTION = 1


class BrokerError(click.ClickException):
    """A broker rejected a request with the error `code`. If the remedy is known, the message ends with advice."""

    def __init__(self, code: ErrorCode, message: str) -> None:
        advice = denials.advice(code.name, message)
        super().__init__(f"{message.rstrip('.')}; {advice}" if advice else message.rstrip("."))
        self.code = code


class UnsupportedSettingError(click.ClickException):
    """Strandline's own client cannot apply a client setting that librdkafka accepts, such as Kerberos."""


class ProtocolAdmin:
    """A blocking admin client that connects on first use. Its requests raise ClickException.

    Several threads may share the client. A lock lets only one of them run the event loop, so their requests take turns.
    """

    def __init__(self, target: Target) -> None:
        import asyncio  # It is slow to load, and most commands need only librdkafka.

        self._target = target
        self._lock = threading.Lock()
        # With a factory, the runner does not make its loop the thread's current one.
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._router: Router | None = None
        """None until the first request."""
        self._cleanup = contextlib.ExitStack()
        """Closes the connections and the event loop, in `close` or when this object is garbage-collected."""
        weakref.finalize(self, self._cleanup.close)

    def close(self) -> None:
        """Close the connections, if there are any."""
        self._cleanup.close()

    def retrying(self, attempt: Callable[[], T], timeout_s: float = TIMEOUT_S) -> T:
        """Call `attempt` until it succeeds, and return its result.

        A missing response and the errors in `RETRIABLE` are retried for up to `timeout_s`, and then raised. Any other
        error is raised at once. After a failure, requests that any broker can serve go to another broker.
        """
        deadline = time.monotonic() + timeout_s
        while True:
            try:
                return attempt()
            except (BrokerError, NoResponseError) as error:
                if not is_retriable(error) or time.monotonic() >= deadline:
                    raise
            if self._router is not None:
                self._router.prefer_next_broker()
            time.sleep(_RETRY_S)

    def send(self, api: ApiKey, body: Mapping[str, Any], broker_id: int | None = None) -> Any:
        """Send a request, and return the response. The request is repeated if no response arrives.

        If `broker_id` is None, any broker may serve the request. The caller checks the error codes in the response.
        """
        return self.retrying(lambda: self.send_once(api, body, broker_id))

    def send_once(
        self, api: ApiKey, body: Mapping[str, Any], broker_id: int | None = None, timeout_s: float = TIMEOUT_S
    ) -> Any:
        """Like `send`, without retries. The timeout includes the time to connect."""

        async def exchange(router: Router) -> Any:
            if broker_id is not None:
                address = router.brokers.get(broker_id)
                # A new broker is not known yet, and a restarted broker may have another address. In both cases, fresh
                # metadata has the address.
                if address is None or router.connections.failed_recently(address):
                    await _read_metadata(router, ())
                if broker_id not in router.brokers:
                    raise NoResponseError(f"broker {broker_id} is not running")
            return await router.send(api, body, broker_id, timeout_s)

        return self._run(exchange, timeout_s)

    def send_to_coordinator(
        self,
        group: str,
        api: ApiKey,
        body: Mapping[str, Any],
        select: Callable[[Any], Any] = lambda response: response,
    ) -> tuple[int, Any]:
        """Send a request to a group's coordinator, and return the coordinator's id and `select(response)`.

        Some APIs report errors at the top of the response, and others in an entry for each group. `select` returns the
        part that has this group's error code. The request is retried while that code means that the coordinator is
        moving. The caller checks for all other errors.
        """

        def attempt() -> tuple[int, Any]:
            (coordinator,) = self.by_coordinator([group], KeyType.GROUP)
            part = select(self.send_once(api, body, coordinator))
            if part.error_code in _COORDINATOR_MOVING:
                check(part)
            return coordinator, part

        return self.retrying(attempt)

    def supports(self, api: ApiKey, version: int | None = None) -> bool:
        """Return whether the cluster supports a version of an API, by default the oldest that this client sends."""
        return self.retrying(lambda: self.supports_once(api, version))

    def supports_once(self, api: ApiKey, version: int | None = None, timeout_s: float = TIMEOUT_S) -> bool:
        """Like `supports`, without retries."""
        wanted = _VERSIONS[api].start if version is None else version
        return self._run(lambda router: router.supports(api, wanted), timeout_s)

    def broker_ids(self) -> list[int]:
        """Return the ids of the running brokers."""
        metadata = self.retrying(lambda: self._run(lambda router: _read_metadata(router, ())))
        return sorted(broker.node_id for broker in metadata.brokers)

    def by_coordinator(self, keys: Collection[str], key_type: KeyType) -> dict[int, list[str]]:
        """Return group ids or transactional ids, grouped by the id of the broker that coordinates them.

        This raises a retriable error while a coordinator is unavailable, so call it inside `retrying`.
        """
        grouped, errors = self.find_coordinators(keys, key_type)
        if errors:
            raise errors[min(errors)]
        return grouped

    def find_coordinators(
        self, keys: Collection[str], key_type: KeyType, timeout_s: float = TIMEOUT_S
    ) -> tuple[dict[int, list[str]], dict[str, BrokerError]]:
        """Like `by_coordinator`, but also return the error of each key without a coordinator, instead of raising it."""
        is_batched = self.supports_once(ApiKey.FIND_COORDINATOR, _BATCHED_COORDINATORS_VERSION, timeout_s)
        batch_size = _KEYS_PER_REQUEST if is_batched else 1
        names = sorted(set(keys))
        rows: dict[str, Any] = {}
        for start in range(0, len(names), batch_size):
            batch = names[start : start + batch_size]
            # The body has the fields of both forms, and the encoder uses those of the negotiated version. Older
            # versions take one `key`, and the response itself describes its coordinator. Newer versions take
            # `coordinator_keys`, and the response has a row for each key.
            body = {"key_type": key_type, "key": batch[0], "coordinator_keys": batch}
            response = self.send_once(ApiKey.FIND_COORDINATOR, body, timeout_s=timeout_s)
            for row in getattr(response, "coordinators", [response]):
                rows[getattr(row, "key", batch[0])] = row
        grouped: dict[int, list[str]] = {}
        errors = {}
        for name in names:
            if name not in rows:
                errors[name] = error_of(ErrorCode.COORDINATOR_NOT_AVAILABLE, None, name)
            elif rows[name].error_code:
                errors[name] = error_of(rows[name].error_code, rows[name].error_message)
            else:
                grouped.setdefault(rows[name].node_id, []).append(name)
        return grouped, errors

    def by_leader(self, partitions: Collection[Partition]) -> dict[int, dict[str, list[int]]]:
        """Return partitions grouped by leader and then by topic, such as `{1: {"orders": [0, 3]}}` for broker 1.

        This raises a retriable error while a partition has no leader, so call it inside `retrying` to wait for an
        election.
        """
        topic_names = {name for name, _ in partitions}
        metadata = self._run(lambda router: _read_metadata(router, topic_names))
        leaders: dict[Partition, int] = {}
        for topic in metadata.topics:
            check(topic, topic.name)
            leaders |= {(topic.name, row.partition_index): row.leader_id for row in topic.partitions}
        grouped: dict[int, dict[str, list[int]]] = {}
        for name, number in partitions:
            leader = leaders.get((name, number))
            if leader is None or leader < 0:
                raise error_of(ErrorCode.LEADER_NOT_AVAILABLE, None, f"{name}-{number}")
            grouped.setdefault(leader, {}).setdefault(name, []).append(number)
        return grouped

    def _run(self, exchange: Callable[[Router], Awaitable[T]], timeout_s: float = TIMEOUT_S) -> T:
        """Run `exchange` on the private event loop until it ends, and convert its failures to ClickException."""
        import asyncio

        async def run(router: Router) -> T:
            # The loop has not run since the last call, so let it notice connections that brokers have closed.
            await asyncio.sleep(0)
            router.connections.expire()
            try:
                # This only loads the settings and contacts no broker, so a failure here is not a broker's.
                await router.connections.bootstrap()
            except RequestError as error:
                raise UnsupportedSettingError(str(error)) from None
            async with asyncio.timeout(timeout_s):
                return await exchange(router)

        with self._lock:
            if self._router is None:
                self._router = self._create_router()
            try:
                return self._runner.run(run(self._router))
            except TimeoutError:
                raise NoResponseError(f"no response within {timeout_s:.0f} s") from None
            except EncodeError as error:
                raise click.ClickException(f"Kafka's protocol cannot carry this value: {error}") from None
            except RequestError as error:
                if error.code is ErrorCode.NETWORK_EXCEPTION:
                    raise NoResponseError(str(error)) from None
                is_missing = error.code is ErrorCode.UNSUPPORTED_VERSION
                prefix = "the cluster does not support this command: " if is_missing else ""
                raise BrokerError(error.code, f"{prefix}{error}") from None

    def _create_router(self) -> Router:
        from strandline_broker.seams.clock import SystemClock
        from strandline_broker.seams.local_network import LocalNetwork
        from strandline_cli.kafka.connections import Connections
        from strandline_cli.kafka.endpoint import Endpoint
        from strandline_cli.kafka.router import Router

        if not self._target.clients:
            # Connect with librdkafka first, so that all commands reject the same settings, and explain a wrong address
            # or password in the same way.
            self._target.admin()
        endpoint = Endpoint(self._target.addresses, self._target.settings)
        connections = Connections(
            "cluster", lambda: endpoint, LocalNetwork(), SystemClock(), random.SystemRandom()
        )
        self._cleanup.callback(self._runner.get_loop().close)
        self._cleanup.callback(connections.close)
        return Router("cluster", connections, _VERSIONS)


async def _read_metadata(router: Router, topics: Collection[str]) -> Any:
    """Return the metadata of these topics, and update the router's broker addresses. No topics means only the brokers."""
    body = {"topics": [{"name": name} for name in sorted(topics)], "allow_auto_topic_creation": False}
    metadata = await router.send(ApiKey.METADATA, body)
    if not metadata.brokers:
        raise NoResponseError("no broker is ready")
    router.update_brokers(metadata)
    return metadata


@contextlib.contextmanager
def connect(target: Target) -> Iterator[ProtocolAdmin]:
    """Yield a connected client, and close it afterwards. Raises ClickException."""
    with contextlib.closing(ProtocolAdmin(target)) as admin:
        # The client connects on first use. This request reports a wrong address or password before the block starts.
        admin.broker_ids()
        yield admin


def is_retriable(error: click.ClickException) -> bool:
    """Return whether a request that failed with this error may succeed later."""
    if isinstance(error, BrokerError):
        return error.code in RETRIABLE
    return isinstance(error, NoResponseError)


def error_of(code: ErrorCode, message: str | None, subject: str = "") -> BrokerError:
    """Return the exception for an error code of a response. `subject` names the part of the request that failed."""
    text = message or code.name.replace("_", " ").capitalize()
    return BrokerError(code, f"{subject}: {text}" if subject else text)


def check(response: Any, subject: str = "") -> None:
    """Raise BrokerError if a response, or a part of one, has an error code."""
    if response.error_code:
        raise error_of(response.error_code, getattr(response, "error_message", None), subject)
