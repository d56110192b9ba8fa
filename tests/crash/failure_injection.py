"""Injects the failures that only a bug can cause. `failure_causes_run` installs a copy of this file as `sitecustomize`.

A file beside that copy switches a failure on. A file with an error code's name makes lookups in the topic of that name
fail with the code. A file with a close reason's name closes the connections that use this name as their client id.
"""

from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from strandline_broker.api.dispatch import Dispatcher
from strandline_broker.net.metrics import CloseReason
from strandline_broker.net.server import Server
from strandline_broker.server.broker import Broker
from strandline_protocol.apis import decode_request_header
from strandline_protocol.errors import ErrorCode, KafkaError

CRASH = "crash"
"""Lookups in the topic of this name raise an exception that no handler expects."""


def install(switches: Path) -> None:
    """Patch the broker's classes."""
    partition, init = Broker.partition, Server.__init__

    def failing_partition(broker: Broker, topic: str, *arguments: Any) -> Any:
        if topic == CRASH and (switches / topic).exists():
            raise RuntimeError("injected")
        if topic in ErrorCode.__members__ and (switches / topic).exists():
            raise KafkaError(ErrorCode[topic], "injected")
        return partition(broker, topic, *arguments)

    def closing_handle(dispatcher: Dispatcher, connection: Any, frame: memoryview) -> Any:
        name = decode_request_header(frame).client_id or ""
        if name in CloseReason.__members__ and (switches / name).exists():
            connection.close("injected", CloseReason[name])
            return None
        return dispatcher.handle(connection, frame)

    def init_with_closing(
        server: Server, network: Any, dispatcher: Dispatcher, *rest: Any, **keywords: Any
    ) -> None:
        handler = SimpleNamespace(
            handle=partial(closing_handle, dispatcher),
            end_of_burst=dispatcher.end_of_burst,
            connection_lost=dispatcher.connection_lost,
        )
        init(server, network, handler, *rest, **keywords)

    Broker.partition = failing_partition  # type: ignore[method-assign,assignment]
    Server.__init__ = init_with_closing  # type: ignore[method-assign,assignment]


if __name__ == "sitecustomize":
    install(Path(__file__).parent)
