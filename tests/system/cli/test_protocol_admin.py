"""Strandline's own Kafka client, against a scripted broker that is older than ours."""

import contextlib
import gc
import socketserver
import struct
import threading
import warnings
from pathlib import Path

import click
import pytest
from tests.harness.schemas.schema_registry import FakeRegistry

from strandline_cli.client.admin import groups, protocol_admin, quotas, users
from strandline_cli.client.admin.committed import committed_offsets
from strandline_cli.client.connection import Target
from strandline_client.errors import CommandError
from strandline_client.kafka import security
from strandline_protocol import cold
from strandline_protocol.apis import ApiKey, request_header_version
from strandline_protocol.errors import ErrorCode

MAX_VERSIONS = {
    ApiKey.SASL_AUTHENTICATE: 0,
    ApiKey.METADATA: 5,
    ApiKey.LIST_GROUPS: 1,
    ApiKey.FIND_COORDINATOR: 1,
    ApiKey.OFFSET_FETCH: 8,
    ApiKey.OFFSET_DELETE: 0,
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: 0,
}
DISCONNECT = None


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        while size := self.rfile.read(4):
            frame = self.rfile.read(int.from_bytes(size))
            api, version, correlation_id, length = struct.unpack_from(">hhih", frame)
            start = 10 + length + (request_header_version(api, version) >= 2)
            self.server.client_ids.add(frame[10 : 10 + length].decode())
            self.server.requests[api] = cold.decode_request(api, version, memoryview(frame), start)
            script = self.server.scripts.get(api, [{}])
            body = script.pop(0) if len(script) > 1 else script[0]
            if body is DISCONNECT or version > MAX_VERSIONS.get(api, version):
                return
            self.wfile.write(cold.encode_response(api, version, correlation_id, body))


@pytest.fixture
def broker():
    """Each API has a list of responses in `scripts`, of which the last one repeats."""
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        node = {"node_id": 7, "host": "127.0.0.1", "port": server.server_address[1]}
        apis = [{"api_key": api, "max_version": version} for api, version in MAX_VERSIONS.items()]
        server.client_ids, server.requests = set(), {}
        server.scripts = {
            ApiKey.API_VERSIONS: [{"api_keys": apis}],
            ApiKey.METADATA: [{"brokers": [node]}],
            ApiKey.FIND_COORDINATOR: [node],
        }
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def connect(broker, settings=None):
    # A target that has a client is not checked with librdkafka first.
    target = Target(
        f"PLAINTEXT://127.0.0.1:{broker.server_address[1]}", Path(), settings or {}, clients=[None]
    )
    return contextlib.closing(protocol_admin.ProtocolAdmin(target))


def test_the_client_id_and_the_token_come_from_the_settings(broker, tmp_path):
    (tmp_path / "token").write_text("abc\r\n")
    settings = {
        "client.id": "billing",
        "security.protocol": "sasl_plaintext",
        "sasl.mechanism": "OAUTHBEARER",
        "sasl.oauthbearer.token.endpoint.url": (tmp_path / "token").as_uri(),
        "sasl.oauthbearer.extensions": "pool=a",
    }
    with connect(broker, settings) as admin:
        assert admin.broker_ids() == [7]
    assert broker.client_ids == {"billing"}
    assert broker.requests[ApiKey.SASL_AUTHENTICATE].auth_bytes == b"n,,\1auth=Bearer abc\1pool=a\1\1"


def test_a_denied_token_request_leaves_no_open_response():
    with (
        FakeRegistry(authorization="Bearer other") as provider,
        warnings.catch_warnings(record=True) as caught,
    ):
        warnings.simplefilter("always", ResourceWarning)
        settings = {
            "security.protocol": "sasl_plaintext",
            "sasl.mechanism": "OAUTHBEARER",
            "sasl.oauthbearer.token.endpoint.url": f"{provider.url}/token",
        }
        with pytest.raises(CommandError, match="HTTP Error 401"):
            security.load(settings)
        gc.collect()
    assert [warning.message for warning in caught if "HTTPError" in str(warning.message)] == []


def test_old_versions_are_used_and_a_missing_api_is_named(broker):
    broker.scripts[ApiKey.LIST_GROUPS] = [{"groups": [{"group_id": "sink", "protocol_type": "connect"}]}]
    with connect(broker) as admin:
        assert groups.list_other_groups(admin) == (
            {"sink": groups.GroupListing("sink", "connect", "unknown")},
            [],
        )
        with pytest.raises(
            click.ClickException, match=r"does not support this command.*DescribeClientQuotas"
        ):
            quotas.list_quotas(admin, {})


def test_only_temporary_errors_are_retried(broker):
    codes = ErrorCode.NOT_COORDINATOR, ErrorCode.NON_EMPTY_GROUP, ErrorCode.NONE
    broker.scripts[ApiKey.OFFSET_DELETE] = [DISCONNECT, *({"error_code": code} for code in codes)]
    broker.scripts[ApiKey.ALTER_USER_SCRAM_CREDENTIALS] = [
        {"results": [{"error_code": code}]} for code in (ErrorCode.NOT_CONTROLLER, ErrorCode.NONE)
    ]
    with connect(broker) as admin:
        with pytest.raises(click.ClickException, match="Non empty group"):
            groups.delete_offsets(admin, "billing", [("orders", 0)])
        users.set_password(admin, "ada", "secret", "SCRAM-SHA-512", 4096)


def fetched(group, code=ErrorCode.NONE):
    """Return a group of an OffsetFetch response, which has committed in the first of two partitions."""
    rows = [{"partition_index": 0, "committed_offset": 42}, {"partition_index": 1, "committed_offset": -1}]
    return {"group_id": group, "error_code": code, "topics": [{"name": "orders", "partitions": rows}]}


def test_only_the_offsets_of_a_moving_group_are_requested_again(broker):
    denied = fetched("denied", ErrorCode.GROUP_AUTHORIZATION_FAILED)
    broker.scripts[ApiKey.OFFSET_FETCH] = [
        DISCONNECT,
        {"groups": [denied, fetched("moving", ErrorCode.NOT_COORDINATOR), fetched("stable")]},
        {"groups": [fetched("moving", ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)]},
        {"groups": [fetched("moving")]},
    ]
    with connect(broker) as admin:
        offsets = committed_offsets(None, admin, ["denied", "moving", "stable"], skip_failed=True)
    assert offsets == {"moving": {("orders", 0): 42}, "stable": {("orders", 0): 42}}
    assert [group.group_id for group in broker.requests[ApiKey.OFFSET_FETCH].groups] == ["moving"]


@pytest.mark.parametrize("code", [ErrorCode.GROUP_AUTHORIZATION_FAILED, ErrorCode.COORDINATOR_NOT_AVAILABLE])
def test_a_group_without_a_coordinator_does_not_hide_the_offsets_of_others(broker, monkeypatch, code):
    monkeypatch.setattr(protocol_admin.ProtocolAdmin, "retrying", lambda _, attempt, *__: attempt())
    (node,) = broker.scripts[ApiKey.FIND_COORDINATOR]
    broker.scripts[ApiKey.FIND_COORDINATOR] = [{"error_code": code}, node, {"error_code": code}]
    broker.scripts[ApiKey.OFFSET_FETCH] = [{"groups": [fetched("stable")]}]
    with connect(broker) as admin:
        offsets = committed_offsets(None, admin, ["failing", "stable"], skip_failed=True)
        assert offsets == {"stable": {("orders", 0): 42}}
        with pytest.raises(protocol_admin.BrokerError) as raised:
            committed_offsets(None, admin, ["failing"])
    assert raised.value.code is code
