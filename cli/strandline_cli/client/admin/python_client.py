"""The second Kafka client, kafka-python, for the calls that librdkafka lacks. This module maps all its exceptions."""

from __future__ import annotations

import contextlib
import logging
import re
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, Final, TypeVar

import click

from strandline_cli.client import denials
from strandline_cli.client.admin import python_internals
from strandline_cli.client.connection import TIMEOUT_S, NoResponseError, Target

T = TypeVar("T")
_RETRY_S: Final = 0.2
_MAX_AGE_S: Final = 120.0
"""A `LazyAdmin` reconnects after this time, because a client keeps its first OAuth token."""


class BrokerError(click.ClickException):
    """A broker rejected a request. `name` is the name of Kafka's error code."""

    def __init__(self, name: str, message: str) -> None:
        step = denials.advice(name, message)
        super().__init__(f"{message.rstrip('.')}; {step}" if step else message.rstrip("."))
        self.name = name


class UnsupportedSettingError(click.ClickException):
    """kafka-python cannot apply a client setting."""


class PythonAdmin:
    """A connected KafkaAdminClient. All methods raise ClickException."""

    def __init__(self, client: Any) -> None:
        self._client = client

    def call(self, request: Callable[[Any], T], retry_s: float = TIMEOUT_S) -> T:
        """Call a function with the KafkaAdminClient, and retry it while the error is temporary."""
        from kafka import errors

        deadline = time.monotonic() + retry_s
        while True:
            try:
                return request(self._client)
            except errors.KafkaError as error:
                if not error.retriable or time.monotonic() >= deadline:
                    raise _mapped(error) from None
            python_internals.forget_coordinators(self._client)
            time.sleep(_RETRY_S)

    def send(self, request: object, broker_id: int | None = None) -> Any:
        """Send a request for which KafkaAdminClient has no method, or none that reports each error."""
        return self.call(lambda client: python_internals.send(client, request, broker_id))

    def send_once(self, request: object, broker_id: int, timeout_s: float) -> Any:
        """Like `send`, without retries, for a result that is useful even if this broker is down."""
        return self.call(
            lambda client: python_internals.send_with_timeout(client, request, broker_id, timeout_s),
            retry_s=0,
        )

    def send_to_coordinator(
        self, group: str, build_request: Callable[[], object], select: Callable[[Any], T]
    ) -> tuple[int, T]:
        """Send a request to a group's coordinator, and return the coordinator's id and `select(response)`.

        The request is retried while the selected part of the response reports that the coordinator is moving.
        """
        from kafka import errors

        def exchange(client: Any) -> tuple[int, T]:
            coordinator = python_internals.find_coordinator(client, group)
            part: Any = select(python_internals.send(client, build_request(), coordinator))
            kind = errors.for_code(part.error_code)
            if "COORDINATOR" in kind.message:
                raise kind
            return coordinator, part

        return self.call(exchange)

    def max_version(self, api_key: int) -> int:
        """Return the highest version of an API that the brokers support, or -1."""
        return python_internals.max_version(self._client, api_key)

    def broker_ids(self) -> list[int]:
        """Return the ids of the running brokers."""
        from kafka.protocol.metadata import MetadataRequest

        response = self.send(MetadataRequest(topics=[], allow_auto_topic_creation=False, min_version=1))
        return sorted(broker.node_id for broker in response.brokers)


class LazyAdmin:
    """A client that connects on first use. It is thread-safe. Call `close` when done."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._lock = threading.Lock()
        self._connection = contextlib.ExitStack()
        self._admin: PythonAdmin | None = None
        self._expires_at = 0.0

    @contextlib.contextmanager
    def use(self) -> Iterator[PythonAdmin]:
        """Yield the client for exclusive use. Raises ClickException."""
        with self._lock:
            if self._admin is None or time.monotonic() > self._expires_at:
                self.close()
                self._admin = self._connection.enter_context(connect(self._target))
                self._expires_at = time.monotonic() + _MAX_AGE_S
            yield self._admin

    def close(self) -> None:
        """Close the connections, if there are any."""
        self._admin = None
        self._connection.close()


@contextlib.contextmanager
def connect(target: Target) -> Iterator[PythonAdmin]:
    """Yield a client, and close it afterwards. Raises ClickException."""
    from kafka import KafkaAdminClient, errors

    from strandline_cli.client.admin.python_settings import translate

    if not target.clients:
        # kafka-python reports a wrong address, protocol or password only as a timeout.
        target.admin()
    logging.getLogger("kafka").setLevel(logging.CRITICAL)
    servers = [re.sub(r"^\w+://", "", server) for server in re.findall(r"[^,\s]+", target.addresses)]
    try:
        settings = translate(target.settings)
    except click.ClickException as error:
        raise UnsupportedSettingError(error.message) from None
    try:
        client = KafkaAdminClient(bootstrap_servers=servers, **settings)
    except errors.KafkaError as error:
        raise _mapped(error) from None
    with client:
        yield PythonAdmin(client)


def error_of(code: int, message: str | None, subject: str = "") -> BrokerError:
    """Return the exception for an error code of a response. `subject` names the part of the request that failed."""
    from kafka import errors

    kind = errors.for_code(code)
    text = message or kind.message.replace("_", " ").capitalize()
    return BrokerError(kind.message, f"{subject}: {text}" if subject else text)


def check(response: Any) -> None:
    """Raise BrokerError if a response, or a part of one, has an error code."""
    if response.error_code:
        raise error_of(response.error_code, response.error_message)


def _mapped(error: Any) -> click.ClickException:
    from kafka import errors

    if isinstance(error, errors.BrokerResponseError) and error.errno:
        return error_of(error.errno, None)
    if isinstance(error, errors.IncompatibleBrokerVersion):
        return click.ClickException(f"the cluster does not support this command: {error}")
    return NoResponseError(str(error))
