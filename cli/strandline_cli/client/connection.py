"""Connects commands to a cluster as Kafka clients.

librdkafka connects in the background and retries silently, so a wrong address or password would appear only as a
timeout. This module therefore sends a *probe*, a harmless request, as soon as it has created an admin client or a
producer. It collects the connection errors that librdkafka reports in the meantime, and turns them into a message with
the next step.

A command receives a `Target` from `options.cluster_options`. The `Target` creates connected clients: an admin client, a
producer or a consumer. It also explains why a connection failed, whereas `results` explains the errors of requests.

The client library is librdkafka (confluent-kafka). It is imported lazily, because many commands do not need it.
"""

import contextlib
import functools
import re
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from strandline_cli.client import advertised
from strandline_cli.store.layout import DataDir, open_store
from strandline_client.errors import CommandError
from strandline_client.kafka import settings as client_settings
from strandline_client.text import warn

if TYPE_CHECKING:
    from confluent_kafka import Consumer, KafkaError, Producer
    from confluent_kafka.admin import AdminClient

    from strandline_cli.store.deleted_topics import DeletedTopic
    from strandline_client.kafka.endpoint import Endpoint


TIMEOUT_S = 30.0
"""Timeout for one request."""
RECORD_TIMEOUT_S = 60
"""Timeout for the next record of a partition that has more records."""
_CONNECT_TIMEOUT_S = 15.0
_FIRST_PROBE_S = 0.5
"""Timeout of the first request that tests a new connection. Later attempts double it."""
_MAX_RESPONSE_BYTES = 272 << 20
"""The response size that a consumer accepts at least, which has room for the largest batch that a broker stores.

With the default of librdkafka, a consumer could not fetch every batch that a broker accepts by default.
"""
BOOTSTRAP_SERVERS = "bootstrap.servers"
# librdkafka reads the first four bytes of an HTTP response as the size of a Kafka response.
_HTTP_RESPONSE = f"Invalid response size {int.from_bytes(b'HTTP')}"
KAFKA_PORT_ADVICE = (
    "use the Kafka port, which is 9092 by default; `strandline dev` prints it in its ready line"
)


def _response_limit_bytes(config: Mapping[str, Any]) -> int:
    """Return the largest response that a consumer accepts. librdkafka requires 512 bytes more than a fetch may have."""
    sizes = [str(config.get(name, "")).strip() for name in ("fetch.max.bytes", "message.max.bytes")]
    return max([_MAX_RESPONSE_BYTES, *(int(size) + 512 for size in sizes if size.isdecimal())])


class _NullLogger:
    """Discards librdkafka's log. Relevant failures also reach the error callback."""

    def log(self, *_: object, **__: object) -> None:
        """Drop a line."""


@dataclass(frozen=True)
class Target:
    """A cluster to connect to, and the factory of the clients for that cluster.

    `server` has the bootstrap addresses that the user gave. If it is None, the target is the local `strandline dev`
    cluster in `data_dir`, and the addresses are read from that directory.
    """

    server: str | None
    data_dir: Path
    settings: Mapping[str, str]
    """The user's client settings, in librdkafka's names."""
    connect_timeout_s: float = _CONNECT_TIMEOUT_S
    """Timeout for the first response."""
    failures: deque[KafkaError] = field(default_factory=lambda: deque(maxlen=20))
    """Connection errors that the clients reported, oldest first."""
    clients: list[Any] = field(default_factory=list)
    """References to all clients, because garbage collection of a client would abort its requests."""
    optional: frozenset[str] = frozenset()
    """Settings that are skipped if librdkafka rejects them."""

    @property
    def reads_committed(self) -> bool:
        """Whether consumers stop before open transactions and skip aborted ones, which is the default."""
        return self.settings.get("isolation.level", "").lower() != "read_uncommitted"

    @functools.cached_property
    def addresses(self) -> str:
        """The bootstrap addresses. Raises ClickException if the cluster in `data_dir` is not running."""
        if self.server:
            return self.server
        import asyncio

        return asyncio.run(
            _stored_addresses(self.existing_data_dir, self.settings.get("security.protocol", "").upper())
        )

    @property
    def existing_data_dir(self) -> Path:
        """The data directory. Raises ClickException if it contains no cluster."""
        if not DataDir(self.data_dir).store_file.exists():
            raise click.ClickException(
                f"there is no cluster in {self.data_dir}; start one with: strandline dev --data-dir {self.data_dir}, or "
                "name another with --server HOST:PORT"
            )
        return self.data_dir

    def deleted_topics(self) -> Mapping[str, DeletedTopic]:
        """Return the topics that can be undeleted. They are known only for the cluster of `data_dir`."""
        if self.server:
            return {}
        from strandline_cli.store.deleted_topics import find_deleted

        return find_deleted(self.existing_data_dir)

    def warn_about_deleted(self, new_topics: Iterable[str]) -> None:
        """Warn about each new topic that takes the name of a deleted one."""
        deleted = self.deleted_topics()
        for name in new_topics:
            if name in deleted:
                warn(deleted[name].replacement_warning)

    def unreachable(self) -> str:
        """Return advice if a connection to an advertised address failed, or else an empty string.

        The advice begins with a semicolon, so the caller can append it to an error message. This polls the clients,
        because librdkafka delivers errors to `failures` only during a poll.
        """
        for client in self.clients:
            client.poll(0)
        for failure in reversed(self.failures):
            # librdkafka names a broker as HOST:PORT/ID. A bootstrap connection has no id yet, so it does not match.
            match = re.match(r"(?:\w+://)?(\S+)/(\d+): (.*)", failure.str())
            if match:
                address, broker_id, text = match.groups()
                return f"; {advertised.explain_unreachable(int(broker_id), address, _reason(text))}"
        return ""

    def endpoint(self) -> Endpoint:
        """Return the addresses and settings for Strandline's own client."""
        from strandline_client.kafka.endpoint import Endpoint

        return Endpoint(self.addresses, self.settings)

    def admin(self) -> AdminClient:
        """Return a connected admin client."""
        admin = self._create_admin()
        # Neither probe names a topic, so neither needs a permission. The first has a small response, but librdkafka
        # sends it only to the controller, which may be down. Any broker responds to the second.
        brokers = self._connect(
            admin,
            lambda timeout_s: admin.describe_cluster(request_timeout=timeout_s).result().nodes,
            lambda timeout_s: admin.list_topics(timeout=timeout_s).brokers.values(),
        )
        self._require_reachable(brokers)
        return admin

    def metadata(self) -> Any:
        """Return the ClusterMetadata with all topics. This needs only the bootstrap address, such as a forwarded port."""
        admin = self._create_admin()
        return self._connect(
            admin, lambda timeout_s: admin.list_topics(timeout=timeout_s), bootstrap_only=True
        )

    def _create_admin(self) -> AdminClient:
        from confluent_kafka.admin import AdminClient

        # librdkafka's admin client is a producer, and an idempotent producer would need write permission.
        return self._create(AdminClient, {**self.settings, "enable.idempotence": False})

    def producer(self, topic: str, settings: Mapping[str, Any]) -> Producer:
        """Return a connected producer for `topic`. The user's settings override `settings`."""
        from confluent_kafka import Producer

        producer = self._create(Producer, {**settings, **self.settings})
        metadata = self._connect(producer, lambda timeout_s: producer.list_topics(topic, timeout=timeout_s))
        self._require_reachable(metadata.brokers.values())
        return producer

    def transactional_producer(self, transactional_id: str, timeout_ms: int) -> Producer:
        """Return a producer with a transactional id. This does not wait for a connection, so call `admin` first."""
        from confluent_kafka import Producer

        # Settings for the user's own producers, such as acks=1, may conflict with transactions.
        security_settings = {
            name: value for name, value in self.settings.items() if name.startswith(client_settings.SECURITY)
        }
        return self._create(
            Producer,
            {
                **security_settings,
                "transactional.id": transactional_id,
                "transaction.timeout.ms": max(timeout_ms, 1000),
            },
        )

    @contextlib.contextmanager
    def consumer(self, settings: Mapping[str, Any], group: str | None = None) -> Iterator[Consumer]:
        """Yield a consumer, and close it afterwards. `settings` override the user's settings.

        This does not wait for a connection, so call `admin` first.
        """
        from confluent_kafka import Consumer

        from strandline_cluster.access.acl import GROUPLESS_CONSUMER
        from strandline_cluster.settings.rack_subnets import NO_RACK

        command_settings = {
            "enable.auto.commit": bool(group),
            "enable.auto.offset.store": False,
            "auto.offset.reset": "earliest",
        }
        config = {**self.settings, **command_settings, **settings, "group.id": group or GROUPLESS_CONSUMER}
        config.setdefault("receive.message.max.bytes", _response_limit_bytes(config))
        # Kafka's brokers send batches unchecked. Java's consumer checks them by default, but librdkafka does not.
        config.setdefault("check.crcs", True)
        # Commands stop at a partition's end, which a follower learns late. This keeps brokers from inferring a rack.
        config.setdefault("client.rack", NO_RACK)
        # By default, librdkafka stops fetching for a second whenever its queue is full.
        config.setdefault("fetch.queue.backoff.ms", 10)
        consumer = self._create(Consumer, config)
        try:
            yield consumer
        finally:
            self.clients.remove(consumer)
            consumer.close()

    def _create[T](self, kind: Callable[[dict[str, Any]], T], settings: Mapping[str, Any]) -> T:
        """Create a client of the class `kind`, and keep it in `clients`. Raises ClickException for an invalid setting."""
        config = {
            "client.id": "strandline",
            **settings,
            BOOTSTRAP_SERVERS: self.addresses,
            "error_cb": self.failures.append,
            "logger": _NullLogger(),
        }
        try:
            client = client_settings.create_client(kind, config, self.optional)
        except CommandError as error:
            raise click.ClickException(error.message) from None
        self.clients.append(client)
        return client

    def _connect[T](self, client: Any, *probes: Callable[[float], T], bootstrap_only: bool = False) -> T:
        """Wait until the client is connected, and return the result of the first probe that succeeds.

        Each probe sends a request with the timeout that it is given. The probes are called in turn, with growing
        timeouts. This raises ClickException after `connect_timeout_s`, or earlier if a retry cannot help.
        `bootstrap_only` means that the caller needs only the bootstrap address, so unreachable advertised addresses are
        no reason to give up.
        """
        from confluent_kafka import KafkaException

        deadline = time.monotonic() + self.connect_timeout_s
        timeout_s = _FIRST_PROBE_S
        while True:
            for probe in probes:
                try:
                    return probe(timeout_s)
                except KafkaException as error:
                    client.poll(0)  # delivers the connection errors to `failures`
                    if any(_HTTP_RESPONSE in failure.str() for failure in self.failures):
                        raise click.ClickException(
                            f"{self.addresses} is an HTTP port; {KAFKA_PORT_ADVICE}"
                        ) from None
                    has_failed_permanently = self._has_permanent_failure(bootstrap_only=bootstrap_only)
                    if has_failed_permanently or time.monotonic() > deadline:
                        raise click.ClickException(self._explain_connection_failure(error.args[0])) from None
            remaining_s = deadline - time.monotonic()
            timeout_s = max(_FIRST_PROBE_S, min(2 * timeout_s, remaining_s))

    def _has_permanent_failure(self, *, bootstrap_only: bool) -> bool:
        """Return whether a client has reported a connection error that a retry cannot fix."""
        from confluent_kafka import KafkaError

        permanent_codes = {KafkaError._AUTHENTICATION, KafkaError._SSL}
        # If only the advertised addresses fail, librdkafka returns to the bootstrap address.
        can_use_bootstrap = bootstrap_only and bool(self.unreachable())
        if not can_use_bootstrap:
            permanent_codes |= {KafkaError._ALL_BROKERS_DOWN, KafkaError._RESOLVE}
        reported_codes = {failure.code() for failure in self.failures}
        return not permanent_codes.isdisjoint(reported_codes)

    def _require_reachable(self, brokers: Iterable[Any]) -> None:
        advertised.require_reachable(
            self.addresses, {broker.id: (broker.host, broker.port) for broker in brokers}
        )

    def _explain_connection_failure(self, error: KafkaError) -> str:
        """Return the message for a failed connection, with its cause and the next step.

        `error` is the error of the last probe, which is often only a timeout. The latest entry of `failures` is more
        specific, so it is preferred.
        """
        from confluent_kafka import KafkaError as Kafka

        # ALL_BROKERS_DOWN only summarizes the other errors, so it is not a cause.
        causes = [failure for failure in self.failures if failure.code() != Kafka._ALL_BROKERS_DOWN]
        cause = causes[-1] if causes else error
        reason = _reason(cause.str())
        # The client attempted SASL, and the broker responded with an empty list of mechanisms.
        if re.search(r"supported mechanisms:\s*(\(n/a\))?$", reason):
            reason = "this listener does not use SASL"
            step = "use the port of a SASL listener, or set security.protocol to PLAINTEXT or SSL"
        elif cause.code() in (Kafka._AUTHENTICATION, Kafka._SSL):
            step = "check security.protocol, sasl.* and ssl.* in the file of --properties"
        elif unreachable := self.unreachable():
            return f"{self.addresses} responds{unreachable}"
        elif self.server is None:
            step = f"check it with: strandline status --data-dir {self.data_dir}"
        else:
            step = "check --server, and security.protocol if the listener requires TLS or authentication"
        return f"no connection to {self.addresses}: {reason}; {step}"


def _reason(text: str) -> str:
    """Return a connection error of librdkafka without the connection's name and the timing details."""
    return re.sub(r"^\S+/bootstrap: | \(after \d+ms.*\)$", "", text)


async def _stored_addresses(data_dir: Path, protocol: str) -> str:
    """Return the bootstrap addresses of the local cluster in `data_dir`. Raises ClickException if it is not running.

    Each broker records its listeners in a Lease, which it holds while it runs. This uses the listener whose name is
    `protocol`, the client's `security.protocol`. If no broker has such a listener, it uses PLAINTEXT.
    """
    from strandline_cli.store import summary
    from strandline_cluster.model import LEASE

    async with open_store(data_dir) as store:
        objects, _ = await store.list(LEASE)
        leases = summary.read_leases(objects)
    listener = protocol if any(protocol in lease.listeners for lease in leases) else "PLAINTEXT"
    addresses = []
    for lease in leases:
        if lease.held and listener in lease.listeners:
            host, port = lease.listeners[listener]
            addresses.append(advertised.format_address(host, port))
    if not addresses or not DataDir(data_dir).in_use():
        raise click.ClickException(
            f"the cluster of {data_dir} is not running; start it with: strandline dev --data-dir {data_dir}"
        )
    return ",".join(addresses)
