"""Authentication as clients see it: frames, limits, delays, sessions. Tests of timers run on virtual time."""

import asyncio
import contextlib
import json
import logging
import random
import struct
import threading
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import Executor
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from tests.harness.brokers.audit_lines import audit_lines
from tests.harness.brokers.in_process import Cluster, cluster, now, run_on_real_time, running, until
from tests.harness.brokers.raw_client import Client
from tests.harness.security.support import ScramClient, entry
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker import audit
from strandline_broker.net.metrics import CloseReason
from strandline_broker.security.users import ScramMechanism
from strandline_broker.server.broker import Broker
from strandline_protocol import cold
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

API_VERSIONS, METADATA = ApiKey.API_VERSIONS, ApiKey.METADATA
HANDSHAKE, AUTHENTICATE = ApiKey.SASL_HANDSHAKE, ApiKey.SASL_AUTHENTICATE
ALL = "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512"
EVERYTHING: dict[str, Any] = {"topics": None}


class Here:
    """A broker and the clients to hang up in the end."""

    def __init__(self, made: Cluster, broker: Broker) -> None:
        self.broker = broker
        self.clients: list[Client] = []
        self._made = made

    async def connect(self, listener: str = "SASL_PLAINTEXT", source: str | None = None) -> Client:
        self.clients.append(await self._made.connect(self.broker, listener, source))
        return self.clients[-1]

    def closed_for(self, reason: CloseReason) -> int:
        return self.broker.server.metrics.closed[reason]


@contextlib.asynccontextmanager
async def sasl_broker(directory: Path, **keys: str) -> AsyncIterator[Here]:
    users = directory / "users.json"
    users.write_text(json.dumps({"users": {name: entry(f"{name}-geheim") for name in ("alice", "bob")}}))
    settings = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0,OPEN://127.0.0.1:0",
        "listener_security_protocol_map": "OPEN:PLAINTEXT",
        "sasl_enabled_mechanisms": ALL,
        "sasl_users_file": str(users),
        "connection_failed_authentication_delay_ms": "20",
    }
    async with cluster(directory) as made, running(made, **(settings | keys)) as broker:
        here = Here(made, broker)
        try:
            yield here
        finally:
            for client in here.clients:
                await client.close()


async def shake(client: Client, mechanism: str = "PLAIN", version: int = 1) -> Any:
    return await client.ask(HANDSHAKE, version, {"mechanism": mechanism})


async def token(client: Client, data: bytes, version: int = 2) -> Any:
    return await client.ask(AUTHENTICATE, version, {"auth_bytes": data})


async def login(client: Client, name: str = "alice", password: str | None = None) -> Any:
    await shake(client)
    return await token(client, f"\0{name}\0{password or f'{name}-geheim'}".encode())


@pytest.mark.parametrize("mechanism", ScramMechanism)
@pytest.mark.parametrize("version", [0, 1, 2])
@run_with(run_on_real_time)
async def test_scram_opens_the_connection(tmp_path: Path, mechanism: ScramMechanism, version: int) -> None:
    async with sasl_broker(tmp_path) as here:
        client = await here.connect()
        assert await client.ask(
            API_VERSIONS, 3, {"client_software_name": "t", "client_software_version": "1"}
        )
        answer = await shake(client, str(mechanism))
        assert (answer.error_code, answer.mechanisms) == (ErrorCode.NONE, tuple(ALL.split(",")))
        scram = ScramClient(mechanism, "alice", "alice-geheim")
        challenge = await token(client, scram.first(), version)
        assert challenge.error_code == ErrorCode.NONE
        final = await token(client, scram.final(challenge.auth_bytes), version)
        assert (final.error_code, final.error_message) == (ErrorCode.NONE, None)
        assert (await client.ask(METADATA, 12, EVERYTHING)).cluster_id
        (connection,) = here.broker.server.connections
        assert connection.principal == "User:alice"
        assert connection.context is None, "an authenticated connection costs nothing more"
        for late in (await shake(client), await token(client, b"x")):
            assert late.error_code == ErrorCode.ILLEGAL_SASL_STATE
        assert (await client.ask(METADATA, 12, EVERYTHING)).cluster_id, "and stays open"
        await client.close()


async def test_the_delay_after_a_failed_login_affects_no_other_client(tmp_path: Path) -> None:
    async with sasl_broker(tmp_path, connection_failed_authentication_delay_ms="300") as here:
        wrong, right = await here.connect(), await here.connect()
        began = now()
        failing = asyncio.create_task(login(wrong, "alice", "wrong"))
        assert (await login(right)).error_code == ErrorCode.NONE
        assert (await right.ask(METADATA, 12, EVERYTHING)).cluster_id
        assert not failing.done()
        answer = await failing
        assert now() - began >= 0.3
        assert answer.error_code == ErrorCode.SASL_AUTHENTICATION_FAILED
        assert answer.error_message == "Authentication failed: Invalid username or password"
        assert await wrong.closed()
        assert here.closed_for(CloseReason.AUTHENTICATION_FAILED) == 1
        await right.close()


@run_with(run_on_real_time)
async def test_an_unknown_mechanism_returns_the_supported_ones(tmp_path: Path) -> None:
    async with sasl_broker(tmp_path) as here:
        client = await here.connect()
        answer = await shake(client, "GSSAPI")
        assert answer.error_code == ErrorCode.UNSUPPORTED_SASL_MECHANISM
        assert answer.mechanisms == tuple(ALL.split(","))
        assert await client.closed()


def test_nothing_else_is_served_before(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def test() -> None:
        async with sasl_broker(tmp_path) as here:
            requests = [
                cold.encode_request(METADATA, 12, 1, "test", EVERYTHING),
                cold.encode_request(
                    ApiKey.PRODUCE, 9, 1, "test", {"acks": 1, "timeout": 1, "topic_data": []}
                ),
                struct.pack(">i", 20) + b"\x60" + bytes(19),  # GSSAPI before there were handshakes
                struct.pack(">i", 1) + b"\0",
            ]
            for number, request in enumerate(requests, 1):
                client = await here.connect()
                client._writer.write(request)
                assert await client.closed()
                assert here.closed_for(CloseReason.UNAUTHENTICATED) == number
            client = await here.connect()
            await shake(client)
            client.send(METADATA, 12, EVERYTHING)
            assert await client.closed(), "nor between handshake and token"
            client = await here.connect()
            answer = await token(client, b"\0alice\0alice-geheim")
            assert answer.error_code == ErrorCode.ILLEGAL_SASL_STATE, "nor a token without a handshake"
            assert await client.closed()

    run_on_real_time(test())
    assert "a METADATA request before authentication" in caplog.text
    assert "data that is not a Kafka request before authentication" in caplog.text


def test_api_versions_is_allowed_once_before_authentication(tmp_path: Path) -> None:
    versions = {"client_software_name": "t", "client_software_version": "1"}

    async def test() -> None:
        async with sasl_broker(tmp_path) as here:
            client = await here.connect()
            client._writer.write(cold.encode_request(API_VERSIONS, 3, 1, "test", versions) * 2)
            assert (await client.receive(API_VERSIONS, 3)).error_code == ErrorCode.NONE
            assert await client.closed()
            assert here.closed_for(CloseReason.UNAUTHENTICATED) == 1
            client = await here.connect()
            newer = bytearray(cold.encode_request(API_VERSIONS, 3, 1, "test", versions))
            newer[6:8] = b"\x00\x63"
            client._writer.write(newer)
            assert (await client.receive(API_VERSIONS, 0)).error_code == ErrorCode.UNSUPPORTED_VERSION
            assert (await client.ask(API_VERSIONS, 3, versions)).error_code == ErrorCode.NONE
            assert (await login(client)).error_code == ErrorCode.NONE
            for _ in range(3):
                assert (await client.ask(API_VERSIONS, 3, versions)).error_code == ErrorCode.NONE

    run_on_real_time(test())


@run_with(run_on_real_time)
async def test_the_queue_of_plain_authentications_is_limited(tmp_path: Path) -> None:
    async with sasl_broker(tmp_path) as here:
        crowd = [await here.connect() for _ in range(8)]
        other = await here.connect(source="127.0.0.2")
        for client in (*crowd, other):
            await shake(client)
        connection = next(iter(here.broker.server.connections))
        authenticator = connection.context._authenticator
        authenticator.settings = replace(authenticator.settings, max_waiting_checks=4)
        with held(authenticator.executor):
            for client in crowd:
                client.send(AUTHENTICATE, 2, {"auth_bytes": b"\0alice\0alice-geheim"})
            await until(lambda: here.closed_for(CloseReason.LOGIN_LIMIT) == 6)
            assert authenticator.checks == 2, "one address has half of the line"
            other.send(AUTHENTICATE, 2, {"auth_bytes": b"\0bob\0bob-geheim"})
            await until(lambda: authenticator.checks == 3)
        assert (await other.receive(AUTHENTICATE, 2)).error_code == ErrorCode.NONE
        await until(lambda: authenticator.checks == 0)
        assert (await login(await here.connect())).error_code == ErrorCode.NONE


@contextlib.contextmanager
def held(executor: Executor) -> Iterator[None]:
    """Let no thread of `executor` do anything."""
    go_on = threading.Event()
    for _ in range(8):
        executor.submit(go_on.wait)
    try:
        yield
    finally:
        go_on.set()


def test_raw_tokens_after_a_handshake_of_version_0(tmp_path: Path) -> None:
    async def raw(client: Client, data: bytes) -> bytes:
        client._writer.write(struct.pack(">i", len(data)) + data)
        (size,) = struct.unpack(">i", await client._reader.readexactly(4))
        return await client._reader.readexactly(size)

    async def test() -> None:
        async with sasl_broker(tmp_path) as here:
            client = await here.connect()
            assert (await shake(client, "PLAIN", 0)).error_code == ErrorCode.NONE
            assert await raw(client, b"\0alice\0alice-geheim") == b""
            assert (await client.ask(METADATA, 12, EVERYTHING)).cluster_id
            await client.close()
            client = await here.connect()
            await shake(client, "SCRAM-SHA-256", 0)
            scram = ScramClient(ScramMechanism.SHA_256, "alice", "alice-geheim")
            assert (await raw(client, scram.final(await raw(client, scram.first())))).startswith(b"v=")
            assert (await client.ask(METADATA, 12, EVERYTHING)).cluster_id
            await client.close()
            client = await here.connect()
            await shake(client, "PLAIN", 0)
            client._writer.write(struct.pack(">i", 8) + b"\0alice\0x")
            assert await client.closed(), "a failure has no answer"

    run_on_real_time(test())


def test_large_requests_are_rejected_before_authentication(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def test() -> None:
        async with sasl_broker(tmp_path, sasl_server_max_receive_size="1024") as here:
            client = await here.connect()
            await shake(client)
            client.send(AUTHENTICATE, 2, {"auth_bytes": b"\0alice\0" + b"x" * 1024})
            assert await client.closed()
            client = await here.connect()
            await login(client)
            names = [{"name": f"topic-{number:04}"} for number in range(200)]
            body = {"topics": names, "allow_auto_topic_creation": False}
            assert len((await client.ask(METADATA, 9, body)).topics) == 200
            await client.close()

    run_on_real_time(test())
    assert "the limit is 1024" in caplog.text


async def test_authentication_takes_no_longer_than_it_may(tmp_path: Path) -> None:
    async with sasl_broker(tmp_path, sasl_authentication_timeout_ms="1000") as here:
        known = await here.connect()
        await login(known)
        silent, slow = await here.connect(), await here.connect()
        slow.send(HANDSHAKE, 1, {"mechanism": "PLAIN"})
        assert await silent.closed()
        with contextlib.suppress(asyncio.IncompleteReadError):
            await slow.receive(HANDSHAKE, 1)
        assert await slow.closed()
        assert here.closed_for(CloseReason.AUTHENTICATION_TIMEOUT) == 2
        assert (await known.ask(METADATA, 12, EVERYTHING)).cluster_id
        await known.close()


@run_with(run_on_real_time)
async def test_clients_that_disconnect_leak_no_state(tmp_path: Path) -> None:
    async with sasl_broker(tmp_path) as here:
        for _ in range(20):
            client = await here.connect()
            await shake(client)
            client.send(AUTHENTICATE, 2, {"auth_bytes": b"\0alice\0wrong"})
            await client.close()
        await until(lambda: not here.broker.server.connections)


def test_sessions_end_unless_the_client_authenticates_again(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, audit.logger.name)

    async def test() -> None:
        async with sasl_broker(tmp_path, connections_max_reauth_ms="1500") as here:
            early, late = await here.connect(), await here.connect()
            assert (await login(early)).session_lifetime == timedelta(milliseconds=1500)
            await login(late)
            began = now()
            assert (await early.ask(METADATA, 12, EVERYTHING)).cluster_id
            assert (await login(early)).session_lifetime == timedelta(milliseconds=1500), (
                "again, long before the end"
            )
            assert (await shake(early)).error_code == ErrorCode.ILLEGAL_SASL_STATE, (
                "not twice within a second"
            )
            await asyncio.sleep(began + 1.6 - now())
            late.send(METADATA, 12, EVERYTHING)
            assert await late.closed()
            assert here.closed_for(CloseReason.SESSION_EXPIRED) == 1
            line = audit_lines(caplog)[-1]
            assert (line["operation"], line["principal"]) == ("SASL reauthentication", "User:alice")
            assert "expired" in line["details"]["reason"]
            answer = await login(early, "bob")
            assert answer.error_message == (
                "Cannot change principals during re-authentication from User.alice: User.bob"
            )
            assert await early.closed()

    run_on_virtual_time(test())


def test_a_changed_users_file_counts_for_the_next_login(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strandline_broker.authentication.sasl.USERS_CHECK_INTERVAL_S", 0.02)

    async def test() -> None:
        async with sasl_broker(tmp_path) as here:
            client = await here.connect()
            await login(client)
            replaced = tmp_path / "new.json"
            replaced.write_text(json.dumps({"users": {"carol": entry("carol-geheim")}}))
            replaced.replace(tmp_path / "users.json")
            service = here.broker._endpoints._sasl
            assert service is not None
            await until(lambda: service._users.current.find("carol", ScramMechanism.SHA_256).known)
            assert (await login(await here.connect(), "carol")).error_code == ErrorCode.NONE
            gone = await login(await here.connect(), "alice")
            assert gone.error_code == ErrorCode.SASL_AUTHENTICATION_FAILED
            assert await client.closed(), "who is removed is out"
            assert here.closed_for(CloseReason.USER_REMOVED) == 1

    run_on_real_time(test())


@run_with(run_on_real_time)
async def test_sasl_requests_are_rejected_on_a_listener_without_sasl(tmp_path: Path) -> None:
    async with sasl_broker(tmp_path) as here:
        client = await here.connect("OPEN")
        assert (await client.ask(METADATA, 12, EVERYTHING)).cluster_id
        answer = await shake(client)
        assert (answer.error_code, answer.mechanisms) == (ErrorCode.ILLEGAL_SASL_STATE, ())
        assert (await token(client, b"x")).error_code == ErrorCode.ILLEGAL_SASL_STATE
        await client.close()


def test_random_bytes_never_get_in(tmp_path: Path) -> None:
    rng = random.Random(7)

    async def test() -> None:
        async with sasl_broker(tmp_path, connection_failed_authentication_delay_ms="0") as here:
            for number in range(120):
                client = await here.connect()
                if number % 3:
                    await shake(client, ALL.split(",")[number % 3], number % 2)
                data = rng.randbytes(rng.randrange(1, 80))
                client._writer.write(struct.pack(">i", len(data)) + data)
                client.send(METADATA, 12, EVERYTHING)
                with contextlib.suppress(OSError, EOFError):
                    assert b"127.0.0.1" not in await asyncio.wait_for(client._reader.read(), 10)
                await client.close()

    run_on_real_time(test())


def test_no_secret_is_in_any_log(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    sent = list[bytes]()

    async def test() -> None:
        async with sasl_broker(tmp_path) as here:
            for name, password in (
                ("alice", "alice-geheim"),
                ("alice", "wrong-geheim"),
                ("geheim-name", "geheim"),
            ):
                for mechanism in ScramMechanism:
                    client = await here.connect()
                    await shake(client, str(mechanism))
                    scram = ScramClient(mechanism, name, password, nonce="clientgeheim")
                    challenge = await token(client, scram.first())
                    sent.extend((challenge.auth_bytes, scram.final(challenge.auth_bytes)))
                    sent.append((await token(client, sent[-1])).auth_bytes)
                    await client.close()
                client = await here.connect()
                await login(client, name, password)
                await client.close()
            for bad in (
                b"\0geheim",
                b"geheim\0alice\0geheim",
                b"\0alice\0geheim\xff",
                b"\0alice\0" + b"geheim" * 500,
            ):
                client = await here.connect()
                await shake(client)
                await token(client, bad)
                await client.close()
            client = await here.connect()
            await shake(client)
            data = b"\0\x24\0\0\0\0\0\1\xff\xff\0\0\0\x50geheim"  # a token longer than its request
            client._writer.write(struct.pack(">i", len(data)) + data)
            assert await client.closed()

    run_on_real_time(test())
    assert "is User:alice by PLAIN" in caplog.text
    assert "wrong password for user 'alice'" in caplog.text
    assert "no such user" in caplog.text
    assert "geheim" not in caplog.text
    stored = [
        value for made in entry("alice-geheim").values() for value in made.values() if isinstance(value, str)
    ]
    parts = [part.split("=", 1)[1] for data in sent for part in data.decode().split(",") if "=" in part]
    for secret in stored + [part for part in parts if len(part) > 8]:
        assert secret not in caplog.text
