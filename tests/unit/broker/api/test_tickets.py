"""A ticket gets at most one response, and retains nothing after its connection closes."""

import gc
import logging
import weakref
from collections.abc import Mapping
from typing import Any, cast

import pytest

from strandline_broker.api.context import Request
from strandline_broker.api.groups import PendingGroupRequest, ResponseCollector
from strandline_protocol import cold
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode


class FakeConnection:
    def __init__(self) -> None:
        self.closed: list[str] = []

    def close(self, reason: str, kind: object = None) -> None:
        self.closed.append(reason)


def request(connection: FakeConnection, key: ApiKey = ApiKey.HEARTBEAT, version: int = 4) -> Request:
    return Request(key, version, 9, "tester", cast("Any", connection), None)


def refusal(code: ErrorCode) -> Mapping[str, Any]:
    return {"error_code": code}


def answered(ticket: PendingGroupRequest, key: ApiKey = ApiKey.HEARTBEAT, version: int = 4) -> Any:
    assert isinstance(ticket.response, bytes)
    correlation_id, body = cold.decode_response(key, version, memoryview(ticket.response)[4:])
    assert correlation_id == 9
    return body


def test_only_the_first_response_is_sent() -> None:
    ticket = PendingGroupRequest(request(FakeConnection()), refusal)
    assert ticket.mute
    ticket.reject(ErrorCode.REBALANCE_IN_PROGRESS)
    ticket.respond({"error_code": ErrorCode.NONE})
    ticket.reject(ErrorCode.NOT_COORDINATOR)
    assert answered(ticket).error_code is ErrorCode.REBALANCE_IN_PROGRESS


def test_finish_fills_in_the_throttle_time() -> None:
    ticket = PendingGroupRequest(
        request(FakeConnection()), refusal, lambda body: {**body, "throttle_time": 5}
    )
    ticket.reject(ErrorCode.NONE)
    assert answered(ticket).throttle_time.total_seconds() == 0.005


def test_a_ticket_of_a_lost_connection_retains_and_sends_nothing() -> None:
    connection = FakeConnection()
    ticket = PendingGroupRequest(request(connection), refusal)
    alive = weakref.ref(connection)
    ticket.detach()
    del connection
    gc.collect()
    assert alive() is None
    ticket.respond({"error_code": ErrorCode.NONE})
    ticket.reject(ErrorCode.NOT_COORDINATOR)
    assert not ticket.done


def test_an_unencodable_response_closes_the_connection(caplog: pytest.LogCaptureFixture) -> None:
    connection = FakeConnection()
    ticket = PendingGroupRequest(request(connection), refusal)
    with caplog.at_level(logging.CRITICAL, "strandline_broker"):
        ticket.respond({"no_such_field": 1})
    assert connection.closed == ["HEARTBEAT failed"]
    assert not ticket.done


def results(bodies: list[Mapping[str, Any]]) -> Mapping[str, Any]:
    return {"results": bodies}


def test_a_gathering_responds_in_request_order_after_its_last_part() -> None:
    ticket = PendingGroupRequest(request(FakeConnection(), ApiKey.DELETE_GROUPS, 2), refusal)
    gathering = ResponseCollector(ticket, 2, results)
    first = gathering.ticket(0, lambda code: {"group_id": "a", "error_code": code})
    second = gathering.ticket(1, lambda code: {"group_id": "b", "error_code": code})
    second.reject(ErrorCode.NOT_COORDINATOR)
    second.respond({"group_id": "b", "error_code": ErrorCode.NONE})
    assert not ticket.done
    first.respond({"group_id": "a", "error_code": ErrorCode.NONE})
    body = answered(ticket, ApiKey.DELETE_GROUPS, 2)
    assert [(r.group_id, r.error_code) for r in body.results] == [
        ("a", ErrorCode.NONE),
        ("b", ErrorCode.NOT_COORDINATOR),
    ]


def test_an_empty_gathering_responds_immediately() -> None:
    ticket = PendingGroupRequest(request(FakeConnection(), ApiKey.DELETE_GROUPS, 2), refusal)
    ResponseCollector(ticket, 0, results)
    assert answered(ticket, ApiKey.DELETE_GROUPS, 2).results == ()
