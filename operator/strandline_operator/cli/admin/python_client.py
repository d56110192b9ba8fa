"""The second Kafka client, kafka-python, for the calls that librdkafka lacks. This module maps all its exceptions."""

from __future__ import annotations

import contextlib
import logging
import re
import time
from collections.abc import Callable, Iterator
from typing import Any, Final, TypeVar

import click

from strandline_operator.cli import denials
from strandline_operator.cli.client import TIMEOUT_S, NoResponseError, Target

T = TypeVar("T")
_RETRY_S: Final = 0.2


class BrokerError(click.ClickException):
    """A broker rejected a request. `name` is the name of Kafka's error code."""

    def __init__(self, name: str, message: str) -> None:
        step = denials.advice(name, message)
        super().__init__(f"{message.rstrip('.')}; {step}" if step else message.rstrip("."))
        self.name = name


class PythonAdmin:
    """A connected KafkaAdminClient. All methods raise ClickException."""

    def __init__(self, client: Any) -> None:
        self._client = client

    def call(self, request: Callable[[Any], T]) -> T:
        """Call a function with the KafkaAdminClient, and retry it while the error is temporary."""
        from kafka import errors

        deadline = time.monotonic() + TIMEOUT_S
        while True:
            try:
                return request(self._client)
            except errors.KafkaError as error:
                if not error.retriable or time.monotonic() > deadline:
                    raise _mapped(error) from None
            # The client caches coordinators and never notices that one has moved.
            self._client._manager.cluster._coordinators.clear()
            time.sleep(_RETRY_S)

    def send(self, request: object, broker_id: int | None = None) -> Any:
        """Send a request for which KafkaAdminClient has no method, or none that reports each error."""

        async def exchange() -> Any:
            return await self._client._manager.send(request, node_id=broker_id)

        return self.call(lambda client: client._manager.run(exchange))


@contextlib.contextmanager
def connect(target: Target) -> Iterator[PythonAdmin]:
    """Yield a client, and close it afterwards. Raises ClickException."""
    from kafka import KafkaAdminClient, errors

    from strandline_operator.cli.admin.python_settings import translate

    if not target.clients:
        # kafka-python reports a wrong address, protocol or password only as a timeout.
        target.admin()
    logging.getLogger("kafka").setLevel(logging.CRITICAL)
    servers = [re.sub(r"^\w+://", "", server) for server in re.findall(r"[^,\s]+", target.addresses)]
    try:
        client = KafkaAdminClient(bootstrap_servers=servers, **translate(target.settings))
    except errors.KafkaError as error:
        raise _mapped(error) from None
    with client:
        yield PythonAdmin(client)


def error_of(code: int, message: str | None) -> BrokerError:
    """Return the exception for an error code of a response."""
    from kafka import errors

    kind = errors.for_code(code)
    return BrokerError(kind.message, message or kind.message.replace("_", " ").capitalize())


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
