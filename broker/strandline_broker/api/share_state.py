"""Handles the five APIs with which brokers read and write the state of share groups (keys 83 to 87).

A *share coordinator* stores a group's share state (KIP-932) in an internal topic, and often runs on another broker than
the partition's leader. Brokers therefore send each other requests to initialize, read, write, delete and summarize the
state.

All five APIs work alike, so they share one handler. A request is decoded into one *operation* for each partition that it
names. The coordinator completes the operations independently, and the response is sent when all have a result.

Requests on the inter-broker listener are trusted. On any other listener, the client needs ClusterAction.
"""

import functools
from typing import TYPE_CHECKING

from strandline_broker.api.authorization import CLUSTER_ACTION
from strandline_broker.api.topics import check_admin
from strandline_broker.coordinator.share import ResultTicket
from strandline_broker.net.connection import Connection, Pending
from strandline_broker.share.coordinator import messages
from strandline_broker.share.coordinator.operations import SUMMARIZE, Operation
from strandline_protocol.apis import ApiKey, RequestHeader
from strandline_protocol.errors import KafkaError

if TYPE_CHECKING:
    from strandline_broker.api.context import BrokerApi


class ShareStateHandler:
    """Passes each partition of a request to this broker's share coordinator."""

    def __init__(self, broker: BrokerApi, api: ApiKey) -> None:
        self._broker = broker
        self._api = api

    def handle(self, connection: Connection, header: RequestHeader, frame: memoryview) -> Pending:
        """Submit the operations of a request, and return the response that their results will complete.

        These APIs report errors per partition, so a denied request gets the same error for each of its operations.
        """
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
            # Only a summary leaves the state untouched. Even a read records the caller's leader epoch, after which the
            # coordinator rejects leaders with an older one. The policy for changes therefore applies to reads too.
            if self._api is not SUMMARIZE:
                check_admin(self._broker.view, "change the share state")
        except KafkaError as error:
            return error
        return None

    def close(self) -> None:
        """Do nothing, because the coordinator itself fails the operations that are still waiting."""


class _Response(Pending):
    """A response that is complete when every partition has its result."""

    __slots__ = ("_header", "_missing_count", "_operations", "_results")

    def __init__(self, header: RequestHeader, operations: list[Operation]) -> None:
        super().__init__(mute=True)
        self._header = header
        self._operations = operations
        self._results: list[messages.Result] = [None] * len(operations)
        self._missing_count = len(operations)
        self._complete_if_ready()  # a request without partitions will never get a result

    def set_result(self, position: int, result: messages.Result) -> None:
        """Record the result or the error of the operation at `position`. Call this exactly once for each operation."""
        self._results[position] = result
        self._missing_count -= 1
        self._complete_if_ready()

    def _complete_if_ready(self) -> None:
        if not self._missing_count:
            results = zip(self._operations, self._results, strict=True)
            self.complete(
                messages.encode_response(self._header.api_version, self._header.correlation_id, results)
            )
