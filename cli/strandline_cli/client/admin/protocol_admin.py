"""Sends the admin requests that librdkafka lacks, such as those for share groups, quotas and transactions.

Strandline's own Kafka client (`kafka`) can send these requests, but it is asynchronous and does not retry.
Commands are ordinary blocking code. `ProtocolAdmin` connects the two: it runs the client on a private event loop for
the duration of each call, retries temporary errors, and turns failures into ClickException.

    with connect(target) as admin:
        users = admin.call(list_scram_users)

`call` runs a function of `kafka.requests`. `send` is for a request that only one command needs. It takes a dict of fields
(see `strandline_protocol.cold`), and the caller passes the response to `check`.

Some requests must go to a partition's leader or to a coordinator, and these roles can move to another broker at any
time. For such a request, pass `ProtocolAdmin.retrying` a function that finds the broker, calls
`ProtocolAdmin.send_once` and checks the response. Each retry then finds the broker again.
"""

import contextlib
import math
import random
import threading
import time
import weakref
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import click

from strandline_cli.client import denials
from strandline_cli.client.connection import TIMEOUT_S, Target
from strandline_cli.client.positions import Partition
from strandline_cli.client.results import NoResponseError
from strandline_client.kafka.apis import ALL_APIS, VERSIONS
from strandline_client.kafka.errors import RequestError, ResponseError
from strandline_client.kafka.model import KeyType
from strandline_client.kafka.requests.configs import Resource, read_broker_values, read_values
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import EncodeError, ErrorCode

if TYPE_CHECKING:
    from strandline_client.kafka.cluster import Cluster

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

    def __init__(self, target: Target, max_request_s: float = math.inf) -> None:
        """`max_request_s` limits the timeout of each request, so that a retry reaches another broker sooner."""
        import asyncio  # It is slow to load, and most commands need only librdkafka.

        self._target = target
        self._max_request_s = max_request_s
        self._lock = threading.Lock()
        # With a factory, the runner does not make its loop the thread's current one.
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._cluster: Cluster | None = None
        """None until the first request."""
        self._cleanup = contextlib.ExitStack()
        """Closes the connections and the event loop, in `close` or when this object is garbage-collected."""
        weakref.finalize(self, self._cleanup.close)

    def close(self) -> None:
        """Close the connections, if there are any."""
        self._cleanup.close()

    def retrying[T](
        self, attempt: Callable[[], T], timeout_s: float = TIMEOUT_S, codes: Collection[ErrorCode] = RETRIABLE
    ) -> T:
        """Call `attempt` until it succeeds, and return its result.

        A missing response and the errors in `codes` are retried for up to `timeout_s`, and then raised. Any other error
        is raised at once. After a failure, requests that any broker can serve go to another broker.
        """
        from strandline_client.kafka.retry import Retries, RetryPolicy

        policy = RetryPolicy(timeout_s, {*codes, ErrorCode.NETWORK_EXCEPTION})
        retries = Retries(policy, random.SystemRandom(), time.monotonic())
        while True:
            try:
                return attempt()
            except (BrokerError, NoResponseError) as error:
                code = error.code if isinstance(error, BrokerError) else ErrorCode.NETWORK_EXCEPTION
                pause_s = retries.record_failure(code, time.monotonic())
                if pause_s is None:
                    raise
            if self._cluster is not None:
                self._cluster.prefer_next_broker()
            time.sleep(pause_s)

    def call[T](self, request: Callable[[Cluster], Awaitable[T]], broker_id: int | None = None) -> T:
        """Like `call_once`, but repeat the request if no response arrives or its coordinator is moving."""
        return self.retrying(lambda: self.call_once(request, broker_id), TIMEOUT_S, _COORDINATOR_MOVING)

    def send(self, api: ApiKey, body: Mapping[str, Any], broker_id: int | None = None) -> Any:
        """Send a request, and return the response. The request is repeated if no response arrives.

        If `broker_id` is None, any broker may serve the request. The caller checks the error codes in the response.
        """
        return self.retrying(lambda: self.send_once(api, body, broker_id))

    def send_once(self, api: ApiKey, body: Mapping[str, Any], broker_id: int | None = None) -> Any:
        """Like `send`, without retries."""
        return self.call_once(lambda cluster: cluster.send(api, body, broker_id), broker_id)

    def supports(self, api: ApiKey, version: int | None = None, timeout_s: float = TIMEOUT_S) -> bool:
        """Return whether the cluster supports a version of an API, by default the oldest that this client sends."""
        wanted = VERSIONS[api].start if version is None else version
        # An attempt gets half of the time, which allows for a second broker if the first is stalled.
        attempt = partial(self.call_once, lambda cluster: cluster.supports(api, wanted), None, timeout_s / 2)
        return self.retrying(attempt, timeout_s)

    def read_configs(
        self, broker_id: int, resource: Resource, names: Sequence[str], keys: Sequence[str], timeout_s: float
    ) -> dict[str, dict[str, str | None]]:
        """Call `read_values` without retries."""
        return self.call_once(
            lambda cluster: read_values(cluster, resource, names, keys, broker_id), broker_id, timeout_s
        )

    def read_broker_values(
        self, broker_id: int, keys: Sequence[str], timeout_s: float
    ) -> dict[str, str | None]:
        """Call `read_broker_values` without retries."""
        return self.call_once(
            lambda cluster: read_broker_values(cluster, broker_id, keys), broker_id, timeout_s
        )

    def broker_ids(self) -> list[int]:
        """Return the ids of the running brokers."""
        metadata = self.call(lambda cluster: cluster.read_metadata(()))
        return sorted(broker.node_id for broker in metadata.brokers)

    def find_coordinators(
        self, keys: Collection[str], key_type: KeyType, timeout_s: float = TIMEOUT_S
    ) -> tuple[dict[int, list[str]], dict[str, click.ClickException]]:
        """Return group ids or transactional ids by their coordinator's id, and the error of each id that has none."""
        results = self.call_once(lambda cluster: cluster.find_coordinators(keys, key_type), None, timeout_s)
        grouped: dict[int, list[str]] = {}
        errors = {}
        for name, result in results.items():
            if isinstance(result, RequestError):
                errors[name] = to_click(result)
            else:
                grouped.setdefault(result.broker, []).append(name)
        return grouped, errors

    def by_leader(self, partitions: Collection[Partition]) -> dict[int, list[Partition]]:
        """Return partitions grouped by the id of their leader.

        This raises a retriable error while a partition has no leader, so call it inside `retrying` to wait for an
        election.
        """
        topic_names = {name for name, _ in partitions}
        metadata = self.call_once(lambda cluster: cluster.read_metadata(topic_names))
        leaders: dict[Partition, int] = {}
        for topic in metadata.topics:
            check(topic, topic.name)
            leaders |= {(topic.name, row.partition_index): row.leader_id for row in topic.partitions}
        grouped: dict[int, list[Partition]] = {}
        for name, number in partitions:
            leader = leaders.get((name, number))
            if leader is None or leader < 0:
                raise error_of(ErrorCode.LEADER_NOT_AVAILABLE, None, f"{name}-{number}")
            grouped.setdefault(leader, []).append((name, number))
        return grouped

    def call_once[T](
        self,
        request: Callable[[Cluster], Awaitable[T]],
        broker_id: int | None = None,
        timeout_s: float = TIMEOUT_S,
    ) -> T:
        """Run `request` on the private event loop. If it goes to a particular broker, `broker_id` must name that broker."""
        import asyncio

        timeout_s = min(timeout_s, self._max_request_s)

        async def run(cluster: Cluster) -> T:
            # The loop has not run since the last call, so let it notice connections that brokers have closed.
            await asyncio.sleep(0)
            cluster.connections.expire()
            cluster.forget_coordinators()
            try:
                # This only loads the settings and contacts no broker, so a failure here is not a broker's.
                await cluster.connections.bootstrap()
            except RequestError as error:
                raise UnsupportedSettingError(str(error)) from None
            async with asyncio.timeout(timeout_s):
                if broker_id is not None:
                    await _locate(cluster, broker_id)
                return await request(cluster)

        with self._lock:
            if self._cluster is None:
                self._cluster = self._create_cluster()
            try:
                return self._runner.run(run(self._cluster))
            except TimeoutError:
                raise NoResponseError(f"no response within {timeout_s:.0f} s") from None
            except EncodeError as error:
                raise click.ClickException(f"Kafka's protocol cannot carry this value: {error}") from None
            except RequestError as error:
                raise to_click(error) from None

    def _create_cluster(self) -> Cluster:
        from strandline_client.kafka.cluster import Cluster
        from strandline_client.kafka.connections import open_connections

        if not self._target.clients:
            # Connect with librdkafka first, so that all commands reject the same settings, and explain a wrong address
            # or password in the same way.
            self._target.admin()
        endpoint = self._target.endpoint()
        connections = open_connections(lambda: endpoint)
        self._cleanup.callback(self._runner.get_loop().close)
        self._cleanup.callback(connections.close)
        return Cluster(connections, ALL_APIS, timeout_s=TIMEOUT_S, rotates=False)


async def _locate(cluster: Cluster, broker_id: int) -> None:
    """Read the metadata if a broker is new, or may have another address after a restart. Raises NoResponseError."""
    address = cluster.brokers.get(broker_id)
    if address is None or cluster.connections.failed_recently(address):
        await cluster.read_metadata(())
    if broker_id not in cluster.brokers:
        raise NoResponseError(f"broker {broker_id} is not running")


def to_click(error: RequestError) -> click.ClickException:
    """Return the exception that a command raises for a failed request."""
    if isinstance(error, ResponseError):
        return error_of(error.code, error.explanation, error.subject)
    if error.code is ErrorCode.NETWORK_EXCEPTION:
        return NoResponseError(str(error))
    is_missing = error.code is ErrorCode.UNSUPPORTED_VERSION
    prefix = "the cluster does not support this command: " if is_missing else ""
    return BrokerError(error.code, f"{prefix}{error}")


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
