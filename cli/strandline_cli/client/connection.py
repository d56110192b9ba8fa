"""Connects commands to a cluster as Kafka clients, and translates client errors into messages.

A command passes through the parts of this module in order:

1. Decorators add its arguments. `cluster_options` adds the options that select a cluster, and passes a `Target`.
2. The `Target` creates connected clients: an admin client, a producer or a consumer.
3. `result_of`, `explain` and `failed` turn the clients' errors into a ClickException that names the next step.

The client library is librdkafka (confluent-kafka). It is imported lazily, because many commands do not need it.
"""

from __future__ import annotations

import contextlib
import functools
import re
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field, replace
from operator import methodcaller
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from strandline_cli.client import advertised, denials
from strandline_cli.client import settings as client_settings
from strandline_cli.errors import CommandError
from strandline_cli.store.layout import DEFAULT_DATA_DIR, DataDir, open_store
from strandline_cli.text import warn

if TYPE_CHECKING:
    from confluent_kafka import Consumer, KafkaError, Message, Producer
    from confluent_kafka.admin import AdminClient

    from strandline_cli.store.deleted_topics import DeletedTopic

Command = Callable[..., Any]
T = TypeVar("T")

TIMEOUT_S = 30.0
"""Timeout for one request."""
RECORD_TIMEOUT_S = 60
"""Timeout for the next record of a partition that has more records."""
_CONNECT_TIMEOUT_S = 15.0
_PERMISSION_TIMEOUT_S = 5.0
_FIRST_PROBE_S = 0.5
"""Timeout of the first request that tests a new connection. Later attempts double it."""
_COMPLETION_TIMEOUT_S = 1.0
"""Timeout during shell completion."""
_MAX_NAMES = 1000
"""The most names that shell completion offers."""
_MAX_RESPONSE_BYTES = 272 << 20
"""Room for the largest batch that a broker stores. The default of librdkafka is below the default size of a request."""
_SERVERS = "bootstrap.servers"
# librdkafka reads the first four bytes of an HTTP response as the size of a Kafka response.
_HTTP_RESPONSE = f"Invalid response size {int.from_bytes(b'HTTP')}"
_KAFKA_PORT = "use the Kafka port, which is 9092 by default; `strandline dev` prints it in its ready line"
_NEXT_STEPS = {
    "TOPIC_ALREADY_EXISTS": "show it with: strandline topics describe NAME",
    "NON_EMPTY_GROUP": "stop its consumers first",
    "UNKNOWN_MEMBER_ID": "stop the group's consumers first",
    "GROUP_ID_NOT_FOUND": "list groups with: strandline groups",
    "_UNKNOWN_PARTITION": "count them with: strandline topics describe NAME",
    "INVALID_RECORD": "a compacted topic needs a key in every record: use --key or --key-separator",
    "INVALID_TIMESTAMP": "see message.timestamp.before.max.ms and message.timestamp.after.max.ms of the topic",
    "LEADER_NOT_AVAILABLE": "retry, or find the cause with: strandline status",
    "MSG_SIZE_TOO_LARGE": "raise max.message.bytes of the topic",
}


def _response_limit_bytes(config: Mapping[str, Any]) -> int:
    """Return the largest response that a consumer accepts. librdkafka requires 512 bytes more than a fetch may have."""
    sizes = [str(config.get(name, "")).strip() for name in ("fetch.max.bytes", "message.max.bytes")]
    return max([_MAX_RESPONSE_BYTES, *(int(size) + 512 for size in sizes if size.isdecimal())])


class Option(click.Option):
    """An option with aliases that other tools use. `--help` does not list the aliases."""

    def __init__(self, *args: Any, aliases: Iterable[str] = (), **settings: Any) -> None:
        super().__init__(*args, **settings)
        self.aliases = tuple(aliases)

    def add_to_parser(self, parser: Any, ctx: click.Context) -> None:
        """Register the option's names and its aliases."""
        shown = self.opts
        self.opts = [*shown, *self.aliases]
        try:
            super().add_to_parser(parser, ctx)
        finally:
            self.opts = shown


def check_encoding(argument: str) -> None:
    """Raise UsageError for an argument with bytes that are not UTF-8, which can crash librdkafka's Python binding."""
    try:
        argument.encode()
    except UnicodeEncodeError:
        shown = argument.encode(errors="replace").decode()
        raise click.UsageError(
            f"{shown} is not valid UTF-8; check the encoding of your terminal or script"
        ) from None


def check_name(kind: str, name: str | None) -> None:
    """Raise UsageError if a name is not UTF-8, or is empty, which usually comes from an unset shell variable."""
    check_encoding(name or "")
    if name == "":
        raise click.UsageError(f"the name of a {kind} must not be empty; list them with: strandline {kind}s")


def names_argument(kind: str, *, required: bool = False) -> Callable[[Command], Command]:
    """Add the NAME... arguments, which may also be given as `--topic` or `--group`, and pass them as `names`.

    A name may be prefixed with its kind, as in the output of `-o name`: `topic/orders`.
    """

    def add(command: Command) -> Command:
        @functools.wraps(command)
        def run(*args: Any, words: Sequence[str], more: Sequence[str], **options: Any) -> Any:
            # `words` are the positional arguments, and `more` are the values of the hidden option.
            given = list(words)
            for text in more:
                if kind == "topic":
                    given += text.split(",")  # Kafka's scripts accept a comma-separated list of topics.
                else:
                    given.append(text)  # A group's name may contain commas.
            names = [re.sub(rf"^{kind}s?(\.[\w.]+)?/", "", name, flags=re.IGNORECASE) for name in given]
            for name in names:
                check_name(kind, name)
            if required and not names:
                raise click.UsageError(f"name a {kind}; list them with: strandline {kind}s")
            return command(*args, names=tuple(dict.fromkeys(names)), **options)

        complete = names_of(f"{kind}s")
        # -b is an alias of --server.
        flags = [f"--{kind}"] if kind == "broker" else [f"-{kind[0]}", f"--{kind}"]
        run = click.option(*flags, "more", multiple=True, hidden=True, shell_complete=complete)(run)
        metavar = "NAME..." if required else "[NAME]..."
        return click.argument("words", nargs=-1, metavar=metavar, shell_complete=complete)(run)

    return add


def topic_argument(command: Command) -> Command:
    """Add the TOPIC argument, which may also be given as `--topic`, and pass it as `topic`."""

    @functools.wraps(command)
    def run(*args: Any, words: tuple[str, ...], topic: str | None, **options: Any) -> Any:
        given = (topic, *words) if topic else words
        if not given:
            raise click.UsageError("name the TOPIC; list topics with: strandline topics")
        name = given[0].removeprefix("topic/")
        check_name("topic", name)
        return command(*args, topic=name, others=given[1:], **options)

    complete = names_of("topics")
    run = click.option("-t", "--topic", hidden=True, shell_complete=complete)(run)
    return click.argument("words", nargs=-1, metavar="TOPIC", shell_complete=complete)(run)


def cluster_options(command: Command) -> Command:
    """Add the options that select a cluster, and pass them as `target`."""

    @functools.wraps(command)
    def run(*args: Any, **options: Any) -> Any:
        for name in _CLUSTER_PARAMETERS:
            options.pop(name)
        ctx = click.get_current_context()
        target = target_of(ctx)
        denials.remember_user(ctx, target.settings)
        _warn_about_default_cluster(ctx, target)
        try:
            return command(*args, target=target, **options)
        except UnknownTopicError as error:
            if deleted := target.deleted_topics().get(error.topic):
                raise click.ClickException(f"there is no topic {error.topic} now: {deleted.advice}") from None
            raise
        except NoResponseError as error:
            step = target.unreachable() or "; its brokers are slow or stopped: try again"
            raise click.ClickException(f"{error.message}{step}") from None

    for option in reversed(_CLUSTER_OPTIONS):
        run = option(run)
    return run


def _warn_about_default_cluster(ctx: click.Context, target: Target) -> None:
    """Warn if a properties file selects neither a cluster nor a listener. A failed export leaves such an empty file."""
    has_default_data_dir = ctx.get_parameter_source("data_dir") is click.core.ParameterSource.DEFAULT
    uses_default_cluster = not target.server and has_default_data_dir
    path = ctx.params["properties"]
    if path and uses_default_cluster and "security.protocol" not in target.settings:
        warn(f"{path} has no {_SERVERS}, so the local cluster in {target.data_dir} is used")


# The parameter names of `_CLUSTER_OPTIONS`.
_CLUSTER_PARAMETERS = ("server", "data_dir", "client_settings", "properties")
_CLUSTER_OPTIONS = (
    click.option(
        "--server",
        cls=Option,
        aliases=("-b", "--bootstrap-server", "--bootstrap-servers", "--brokers"),
        metavar="HOST:PORT,...",
        envvar="STRANDLINE_SERVER",
        show_envvar=True,
        help="Bootstrap servers.  [default: the cluster of --data-dir]",
    ),
    click.option(
        "--data-dir",
        type=click.Path(path_type=Path),
        default=DEFAULT_DATA_DIR,
        show_default=True,
        help="Data directory of a `strandline dev` cluster.",
    ),
    click.option(
        "-X",
        "--property",
        "client_settings",
        multiple=True,
        metavar="KEY=VALUE",
        help="Kafka client setting, such as security.protocol=SASL_SSL. Repeatable.",
    ),
    click.option(
        "--properties",
        cls=Option,
        aliases=("--command-config", "--producer.config", "--consumer.config"),
        type=click.Path(path_type=Path),
        metavar="FILE",
        envvar="STRANDLINE_PROPERTIES",
        show_envvar=True,
        help="Properties file of a Java or librdkafka client. Use it for passwords.",
    ),
)


class NoResponseError(click.ClickException):
    """A broker that the command needs did not respond."""


class UnknownTopicError(click.ClickException):
    """The broker that responded has no topic of this name."""

    def __init__(self, message: str, topic: str) -> None:
        super().__init__(message)
        self.topic = topic


class _NullLogger:
    """Discards librdkafka's log. Relevant failures also reach the error callback."""

    def log(self, *_: object, **__: object) -> None:
        """Drop a line."""


def target_of(ctx: click.Context) -> Target:
    """Return the cluster that a command's options select. Raises CommandError or UsageError."""
    server, data_dir, assignments, properties = map(ctx.params.get, _CLUSTER_PARAMETERS)
    try:
        settings, optional = client_settings.load(properties, assignments or ())
    except client_settings.AssignmentError as error:
        raise click.UsageError(error.message) from None
    server_of_settings = settings.pop(_SERVERS, None)
    is_server_typed = ctx.get_parameter_source("server") is click.core.ParameterSource.COMMANDLINE
    is_data_dir_typed = ctx.get_parameter_source("data_dir") is click.core.ParameterSource.COMMANDLINE
    # The command line overrides the properties file, which overrides the environment.
    if not is_server_typed:
        if is_data_dir_typed:
            server = None
        elif server_of_settings is not None:
            server = server_of_settings
        else:
            client_settings.reject_misspelling(settings, _SERVERS)
    if server is not None:
        _check_server(server, source="--server" if is_server_typed else _SERVERS)
    return Target(server, Path(data_dir or DEFAULT_DATA_DIR), settings, optional=optional)


def _check_server(server: str, source: str) -> None:
    """Raise UsageError for an empty address or a URL. `source` is the option or setting that has the address."""
    # An empty address usually comes from an unset shell variable, and must not select the local cluster.
    if not server.replace(",", "").strip():
        raise click.UsageError(
            f"{source} is empty; give HOST:PORT, or remove it to use the cluster of --data-dir"
        )
    if re.search(r"(?i)\bhttps?://", server):
        shown = "the address" if "@" in server else server  # A URL may contain a password.
        raise click.UsageError(
            f"{shown} is a URL, but --server takes HOST:PORT without http://; {_KAFKA_PORT}"
        )


@dataclass(frozen=True)
class Target:
    """A cluster to connect to. `server` is None for the cluster of `data_dir`."""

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

        This polls the clients, because librdkafka delivers errors to `failures` only during a poll.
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

        from strandline_cluster.acl import GROUPLESS_CONSUMER

        command_settings = {
            "enable.auto.commit": bool(group),
            "enable.auto.offset.store": False,
            "auto.offset.reset": "earliest",
        }
        config = {**self.settings, **command_settings, **settings, "group.id": group or GROUPLESS_CONSUMER}
        config.setdefault("receive.message.max.bytes", _response_limit_bytes(config))
        consumer = self._create(Consumer, config)
        try:
            yield consumer
        finally:
            self.clients.remove(consumer)
            consumer.close()

    def _create(self, kind: Callable[[dict[str, Any]], T], settings: Mapping[str, Any]) -> T:
        config = {
            "client.id": "strandline",
            **settings,
            _SERVERS: self.addresses,
            "error_cb": self.failures.append,
            "logger": _NullLogger(),
        }
        try:
            client = client_settings.create_client(kind, config, self.optional)
        except CommandError as error:
            raise click.ClickException(error.message) from None
        self.clients.append(client)
        return client

    def _connect(self, client: Any, *probes: Callable[[float], T], bootstrap_only: bool = False) -> T:
        """Call the probes in turn, with growing timeouts, and return the first result. Raises ClickException.

        A *probe* sends a request with the given timeout, and so shows whether the client is connected.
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
                            f"{self.addresses} is an HTTP port; {_KAFKA_PORT}"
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
        from confluent_kafka import KafkaError as Kafka

        # ALL_BROKERS_DOWN only summarizes the other errors, so it is not a cause.
        causes = [failure for failure in self.failures if failure.code() != Kafka._ALL_BROKERS_DOWN]
        cause = causes[-1] if causes else error
        reason = _reason(cause.str())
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
    """Return the addresses of the listener that is named after the protocol, or else those of PLAINTEXT."""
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


def result_of(future: Future[T]) -> T:
    """Return the result of an admin request. Raises ClickException."""
    from confluent_kafka import KafkaException

    try:
        return future.result(TIMEOUT_S + 1)
    except KafkaException as error:
        raise failed(explain(error.args[0]), error.args[0]) from None
    except TimeoutError:
        raise NoResponseError(f"no response within {TIMEOUT_S:.0f} s") from None


def failed(message: str, error: KafkaError) -> click.ClickException:
    """Convert a librdkafka error to the exception that the command raises."""
    from confluent_kafka import KafkaError as Kafka

    no_response_codes = (Kafka._TIMED_OUT, Kafka._MSG_TIMED_OUT, Kafka._TRANSPORT, Kafka.REQUEST_TIMED_OUT)
    return NoResponseError(message) if error.code() in no_response_codes else click.ClickException(message)


def is_error(future: Future[Any], *codes: int) -> bool:
    """Wait for a request, and return whether it failed with one of the error codes."""
    from confluent_kafka import KafkaException

    try:
        error = future.exception(TIMEOUT_S)
    except TimeoutError:
        return False
    return isinstance(error, KafkaException) and error.args[0].code() in codes


def explain(error: KafkaError) -> str:
    """Return the text of a Kafka error, with the next step if there is one."""
    text = re.sub(r"^(FindCoordinator response error: )?(Broker: |Local: )?", "", error.str()).rstrip(".")
    if text.endswith(": "):  # The broker sent an empty message.
        text += error.name()
    step = _NEXT_STEPS.get(error.name()) or denials.advice(error.name(), text)
    return f"{text}; {step}" if step else text


def is_end(partition: tuple[str, int], error: KafkaError) -> bool:
    """Return whether a consumer's error event is the end of a partition. Raises ClickException if it is permanent."""
    from confluent_kafka import KafkaError as Kafka

    # librdkafka looks for the coordinator even of a consumer that joins no group. For a member of a group, the
    # caller must treat GROUP_AUTHORIZATION_FAILED as permanent.
    transient_codes = (
        Kafka._PARTITION_EOF,
        Kafka._TRANSPORT,
        Kafka._ALL_BROKERS_DOWN,
        Kafka.GROUP_AUTHORIZATION_FAILED,
    )
    if not error.retriable() and error.code() not in transient_codes:
        # Errors of the group or the connection have no topic.
        location = f"{partition[0]}-{partition[1]}: " if partition[0] else ""
        raise click.ClickException(location + explain(error))
    return error.code() == Kafka._PARTITION_EOF


def read_headers(message: Message) -> list[tuple[str, bytes | None]] | None:
    """Return a record's headers. If a header's name is not UTF-8, remove the headers from `message` and return None."""
    try:
        # For such a name, confluent-kafka returns a corrupt list and leaves an exception pending. `methodcaller` always
        # turns that into SystemError, whereas a direct call stops doing so once the interpreter has specialized it.
        return methodcaller("headers")(message) or []
    except (UnicodeDecodeError, SystemError):
        message.set_headers([])  # Reading the cached list would crash the interpreter.
        return None


def permitted_topics(admin: AdminClient, names: Collection[str], operation: str) -> set[str]:
    """Return the topics on which the user has an operation such as READ. The broker logs no denial for this check."""
    from confluent_kafka import KafkaError, TopicCollection

    if not names:
        return set()
    futures = admin.describe_topics(
        TopicCollection(list(names)), include_authorized_operations=True, request_timeout=TIMEOUT_S
    )
    permitted = set()
    for name, future in futures.items():
        if is_error(future, KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError.LEADER_NOT_AVAILABLE):
            continue
        allowed = result_of(future).authorized_operations
        # If the broker does not report operations, the caller must try the operation.
        if allowed is None or any(entry.name == operation for entry in allowed):
            permitted.add(name)
    return permitted


def is_permitted_on_cluster(admin: AdminClient, operation: str) -> bool:
    """Return whether the broker reports that the user has an operation such as DESCRIBE on the cluster.

    librdkafka sends the request to the controller. If that broker is down, the result is False after a short wait.
    """
    future = admin.describe_cluster(include_authorized_operations=True, request_timeout=_PERMISSION_TIMEOUT_S)
    if future.exception() is not None:
        return False
    return operation in {permitted.name for permitted in future.result().authorized_operations or ()}


def find_topic(admin: AdminClient, name: str) -> Any:
    """Return the TopicDescription of a topic, without auto-creating the topic. Raises ClickException."""
    from confluent_kafka import KafkaError, KafkaException, TopicCollection

    try:
        return admin.describe_topics(TopicCollection([name]), request_timeout=TIMEOUT_S)[name].result()
    except KafkaException as error:
        if error.args[0].code() != KafkaError.UNKNOWN_TOPIC_OR_PART:
            raise failed(f"topic {name}: {explain(error.args[0])}", error.args[0]) from None
    raise no_topic(admin, name)


def no_topic(
    client: AdminClient | Producer, name: str, *, advise_creation: bool = False
) -> UnknownTopicError:
    """Return the error for a topic that does not exist."""
    from strandline_cluster.validation.schema import did_you_mean

    # The topic may have been created since the failed request, and must not be suggested in place of itself.
    known = client.list_topics(timeout=TIMEOUT_S).topics.keys() - {name}
    creation = f", or create it: strandline topics create {name}" if advise_creation else ""
    return UnknownTopicError(
        f"there is no topic {name}{did_you_mean(name, known)}; list them with: strandline topics{creation}",
        name,
    )


# -- shell completion ---------------------------------------------------------------------------------------------------


def names_of(kind: str) -> Callable[[click.Context, click.Parameter, str], list[str]]:
    """Return a shell completion callback for the names of `topics`, `groups` or `brokers`.

    The user is waiting at the prompt, so a slow or unreachable cluster yields no names and no error.
    """

    def complete(ctx: click.Context, _: click.Parameter, incomplete: str) -> list[str]:
        try:
            target = replace(target_of(ctx), connect_timeout_s=_COMPLETION_TIMEOUT_S)
            if target.server or kind == "groups":
                names = _fetch_names(target, kind)
            else:
                import asyncio

                names = asyncio.run(_stored_names(target.existing_data_dir, kind))
        except Exception:  # noqa: BLE001 - an error message would corrupt the user's command line
            return []
        if incomplete:
            matching = {name for name in names if name.startswith(incomplete)}
        else:
            # Internal topics are offered only after the user has typed a prefix.
            matching = {name for name in names if not name.startswith("__")}
        return sorted(matching)[:_MAX_NAMES]

    return complete


def _fetch_names(target: Target, kind: str) -> list[str]:
    if kind == "groups":
        return _group_names(target.admin())
    metadata = target.metadata()
    if kind == "brokers":
        return [str(broker_id) for broker_id in metadata.brokers]
    return [str(name) for name in metadata.topics]


def _group_names(admin: AdminClient) -> list[str]:
    from confluent_kafka import KafkaException

    listed = admin.list_consumer_groups(request_timeout=_COMPLETION_TIMEOUT_S).result(_COMPLETION_TIMEOUT_S)
    names = [group.group_id for group in listed.valid]
    # Only librdkafka's older call lists share groups, without a protocol type. It fails if any broker is down.
    with contextlib.suppress(KafkaException):
        others: list[Any] = admin.list_groups(timeout=_COMPLETION_TIMEOUT_S)
        names += [group.id for group in others if not group.protocol_type]
    return names


async def _stored_names(data_dir: Path, kind: str) -> list[str]:
    from strandline_cluster.model import LEASE, PARTITION_SET, BrokerLease, PartitionSet

    async with open_store(data_dir) as store:
        if kind == "brokers":
            leases, _ = await store.list(LEASE)
            return [str(BrokerLease.from_object(obj).broker_id) for obj in leases]
        partition_sets, _ = await store.list(PARTITION_SET)
        slices = [PartitionSet.from_object(obj) for obj in partition_sets]
    return [slice_.topic_name for slice_ in slices if not slice_.deleting]
