"""The handler of the five share state APIs (keys 83 to 87), which differ only in their codec.

Brokers send these requests to each other. A client needs ClusterAction.
"""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING

from strandline_broker.api.authorization import CLUSTER_ACTION
from strandline_broker.api.topics import check_admin
from strandline_broker.coordinator.share import ResultTicket
from strandline_broker.errors import KafkaError
from strandline_broker.net.connection import Pending
from strandline_broker.share.coordinator import messages
from strandline_broker.share.coordinator.operations import SUMMARIZE, Operation
from strandline_broker.wire.apis import ApiKey

if TYPE_CHECKING:
    from strandline_broker.api.context import BrokerApi
    from strandline_broker.net.connection import Connection
    from strandline_broker.wire.apis import RequestHeader


class ShareStateHandler:
    """Passes each partition of a request to this broker's share coordinator."""

    def __init__(self, broker: BrokerApi, api: ApiKey) -> None:
        self._broker = broker
        self._api = api

    def handle(self, connection: Connection, header: RequestHeader, frame: memoryview) -> Pending:
        """See `dispatch.FrameHandler`."""
        operations = messages.decode_request(self._api, header.api_version, frame, header.body_offset)
        response = _Response(header, operations)
        denial = None if connection.listener.internal else self._denial(connection)
        coordinator = self._broker.share_coordinator
        for position, operation in enumerate(operations):
            set_result = functools.partial(response.set_result, position)
            try:
                if denial is None:
                    state_partition = coordinator.partition_of(operation.key)
                    coordinator.submit(state_partition, operation, ResultTicket(set_result))
                else:
                    set_result(denial)
            except KafkaError as error:
                set_result(error)
        return response

    def _denial(self, connection: Connection) -> KafkaError | None:
        """Return the error if a client may not send this request, or None."""
        try:
            self._broker.access.check(connection, CLUSTER_ACTION)
            if self._api is not SUMMARIZE:  # a read is a change too, because it fences leaders
                check_admin(self._broker.view, "change the share state")
        except KafkaError as error:
            return error
        return None

    def close(self) -> None:
        """See `dispatch.FrameHandler`. The coordinator fails the requests that wait."""


class _Response(Pending):
    """A response that is complete when every partition has its result."""

    __slots__ = ("_header", "_missing", "_operations", "_results")

    def __init__(self, header: RequestHeader, operations: list[Operation]) -> None:
        super().__init__(mute=True)
        self._header = header
        self._operations = operations
        self._results: list[messages.Result] = [None] * len(operations)
        self._missing = len(operations)
        self._complete_if_ready()

    def set_result(self, position: int, result: messages.Result) -> None:
        self._results[position] = result
        self._missing -= 1
        self._complete_if_ready()

    def _complete_if_ready(self) -> None:
        if not self._missing:
            results = zip(self._operations, self._results, strict=True)
            self.complete(
                messages.encode_response(self._header.api_version, self._header.correlation_id, results)
            )
