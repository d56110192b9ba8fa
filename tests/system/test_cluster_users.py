"""A user that a Kafka client creates or deletes through one broker takes effect on all brokers."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka.admin import (
    AdminClient,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialDeletion,
    UserScramCredentialUpsertion,
)
from tests.harness.brokers.in_process import Cluster, cluster, eventually, run_on_real_time, running
from tests.harness.brokers.raw_client import Client
from tests.harness.security.users_file import Written
from tests.real.waiting import HANG_TIMEOUT_S
from tests.virtual.async_plugin import run_with

from strandline_broker.net.metrics import CloseReason
from strandline_broker.server.broker import Broker
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

pytestmark = run_with(run_on_real_time)


SETTINGS = {
    "listeners": "LOGIN://127.0.0.1:0,OPEN://127.0.0.1:0",
    "listener_security_protocol_map": "OPEN:PLAINTEXT,LOGIN:SASL_PLAINTEXT",
    "sasl_enabled_mechanisms": "PLAIN,SCRAM-SHA-512",
    "connection_failed_authentication_delay_ms": "0",
}


@pytest.fixture(autouse=True)
def _no_periodic_reload(monkeypatch: pytest.MonkeyPatch) -> None:
    """A change must reach every broker by notification, not by the periodic reload of the credentials."""
    monkeypatch.setattr("strandline_broker.authentication.sasl.RELOAD_INTERVAL_S", 3600.0)


@contextlib.asynccontextmanager
async def two_brokers(directory: Path, **keys: str) -> AsyncIterator[tuple[Cluster, list[Broker]]]:
    async with (
        cluster(directory, 2) as made,
        running(made, **SETTINGS, **keys) as one,
        running(made, broker_id=1, **SETTINGS) as other,
    ):
        yield made, [one, other]


async def login(made: Cluster, broker: Broker, name: str, password: str) -> Client | None:
    client = await made.connect(broker, "LOGIN")
    await client.ask(ApiKey.SASL_HANDSHAKE, 1, {"mechanism": "PLAIN"})
    answer = await client.ask(ApiKey.SASL_AUTHENTICATE, 2, {"auth_bytes": f"\0{name}\0{password}".encode()})
    return client if answer.error_code == ErrorCode.NONE else None


async def logged_in(made: Cluster, broker: Broker, name: str, password: str) -> Client:
    return await eventually(lambda: login(made, broker, name, password), lambda client: client is not None)


async def alter(broker: Broker, *changes: Any) -> None:
    host, port = broker.server.address("OPEN")
    admin = AdminClient({"bootstrap.servers": f"{host}:{port}"})
    for future in admin.alter_user_scram_credentials(list(changes)).values():
        await asyncio.to_thread(future.result, HANG_TIMEOUT_S)


def new_password(name: str, password: str) -> UserScramCredentialUpsertion:
    info = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4096)
    return UserScramCredentialUpsertion(name, info, password.encode())


async def test_user_changes_reach_all_brokers_and_close_old_sessions(tmp_path: Path) -> None:
    async with two_brokers(tmp_path) as (made, brokers):
        assert await login(made, brokers[1], "alice", "one") is None
        await alter(brokers[0], new_password("alice", "one"), new_password("bob", "two"))
        clients = [await logged_in(made, broker, "alice", "one") for broker in brokers]
        staying = await logged_in(made, brokers[1], "bob", "two")
        await alter(brokers[1], new_password("alice", "three"))
        await logged_in(made, brokers[0], "alice", "three")
        assert await login(made, brokers[0], "alice", "one") is None
        assert (await clients[0].ask(ApiKey.METADATA, 12, {"topics": None})).cluster_id, "who is in stays in"
        await alter(brokers[0], UserScramCredentialDeletion("alice", ScramMechanism.SCRAM_SHA_512))
        for client in clients:
            assert await client.closed()
        assert brokers[1].server.metrics.closed[CloseReason.USER_REMOVED] == 1
        assert (await staying.ask(ApiKey.METADATA, 12, {"topics": None})).cluster_id
        assert await login(made, brokers[1], "alice", "three") is None


def test_the_users_file_works_alongside_cluster_users(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strandline_broker.authentication.sasl.USERS_CHECK_INTERVAL_S", 0.05)
    file = Written(tmp_path / "users.json")
    file.users(alice="from-file", bob="from-file", __broker="x")

    async def scenario() -> None:
        async with two_brokers(tmp_path, sasl_users_file=str(file.path)) as (made, brokers):
            client = await logged_in(made, brokers[0], "alice", "from-file")
            assert await login(made, brokers[0], "__broker", "x") is None, "the name is reserved"
            await alter(brokers[1], new_password("bob", "from-cluster"))
            await logged_in(made, brokers[0], "bob", "from-cluster")
            assert await login(made, brokers[0], "bob", "from-file") is None, "the cluster's user wins"
            file.users(bob="from-file")
            assert await client.closed()

    run_on_real_time(scenario())


async def test_300_plain_clients_that_reconnect_together_all_authenticate(tmp_path: Path) -> None:
    """A client may be disconnected and retry. It must get no authentication error, which is fatal for Java clients."""
    async with cluster(tmp_path, 1) as made, running(made, **SETTINGS) as broker:
        await alter(broker, new_password("alice", "secret"))
        await logged_in(made, broker, "alice", "secret")

        async def reconnect() -> Client | None:
            backoff_s = 0.05  # Kafka's reconnect.backoff.ms, which doubles up to one second
            while True:
                with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
                    return await login(made, broker, "alice", "secret")
                await asyncio.sleep(backoff_s)
                backoff_s = min(2 * backoff_s, 1.0)

        async with asyncio.timeout(HANG_TIMEOUT_S):
            assert None not in await asyncio.gather(*(reconnect() for _ in range(300)))
