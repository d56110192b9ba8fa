"""A fake `docker` module that runs Strandline for aiokafka's tests, which normally start Kafka in a container.

The suite's conftest requests two containers: one that generates certificates with the suite's script, and the broker.
Commands that the tests run in the broker's container are emulated here. kafka-configs.sh edits the SCRAM users in our users
file, kafka-acls.sh uses another client, and other commands are rejected. Tests that need no broker are omitted, because
they test only the client.
"""

import argparse
import asyncio
import re
import subprocess
import sys
import types
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import aiokafka  # noqa: F401 - the installed one with its C extension, not the folder beside the tests
import pytest
from aiokafka.admin import NewTopic
from aiokafka.conn import create_conn
from aiokafka.protocol.admin import DescribeAclsRequest
from confluent_kafka import admin as rules
from strandline_dev import FACTOR, WITH_RULES, Broker, reserve_port

_SCRAM_USER = re.compile(r"SCRAM-SHA-256=\[password=([^\]]+)\].*--entity-name (\S+)")
_ANY = 1  # in every enum of an ACL filter
_ACL_TIMEOUT_S = 10


class _Shell:
    """A container that sleeps until it is told what to run."""

    def __init__(self, folder: str, mounts: Mapping[str, str]) -> None:
        self._folder = folder
        self._mounts = mounts

    def exec_run(self, command: Sequence[str], **_: Any) -> tuple[int, bytes]:
        words = [self._mounts.get(word, word) for word in command]
        done = subprocess.run(words, cwd=self._mounts[self._folder], capture_output=True, check=False)
        return done.returncode, done.stdout + done.stderr

    def stop(self) -> None:
        """Nothing runs."""


def _options_of_acls() -> argparse.ArgumentParser:
    """Return what the suite says to kafka-acls.sh."""
    options = argparse.ArgumentParser(prog="kafka-acls.sh", exit_on_error=False)
    for action in ("--add", "--remove", "--list", "--force", "--cluster"):
        options.add_argument(action, action="store_true")
    for name in ("--authorizer-properties", "--topic", "--group", "--transactional-id", "--allow-principal"):
        options.add_argument(name)
    options.add_argument("--deny-principal")
    options.add_argument("--operation", default="All")
    return options


def _change_rules(bootstrap: str, words: Sequence[str]) -> None:
    """Add or remove a rule as kafka-acls.sh does."""
    asked = _options_of_acls().parse_args(words)
    if asked.list:
        return
    kind, name = next(
        (kind, name)
        for kind, name in (
            (rules.ResourceType.BROKER, "kafka-cluster" if asked.cluster else None),
            (rules.ResourceType.TOPIC, asked.topic),
            (rules.ResourceType.GROUP, asked.group),
            (rules.ResourceType.TRANSACTIONAL_ID, asked.transactional_id),
        )
        if name is not None
    )
    permission = rules.AclPermissionType.ALLOW if asked.allow_principal else rules.AclPermissionType.DENY
    fields = (
        kind,
        name,
        rules.ResourcePatternType.LITERAL,
        asked.allow_principal or asked.deny_principal,
        "*",
        rules.AclOperation[asked.operation.upper()],
        permission,
    )
    client = rules.AdminClient({"bootstrap.servers": bootstrap})
    if asked.add:
        done = client.create_acls([rules.AclBinding(*fields)], request_timeout=10)
    else:
        done = client.delete_acls([rules.AclBindingFilter(*fields)], request_timeout=10)
    for future in done.values():
        future.result()
    with ThreadPoolExecutor(1) as thread:  # the calling test blocks its own event loop
        thread.submit(asyncio.run, _wait_for_equal_acls(bootstrap)).result()


async def _wait_for_equal_acls(bootstrap: str) -> None:
    """Wait until every broker enforces the latest ACL change.

    As in Kafka, a response to a change only means that the responding broker enforces it. The suite has one broker, and
    relies on the change at once.
    """
    async with asyncio.timeout(_ACL_TIMEOUT_S):
        while True:
            first, *others = [await _list_acls(address) for address in bootstrap.split(",")]
            if all(acls == first for acls in others):
                return
            await asyncio.sleep(0.01)


async def _list_acls(address: str) -> list[Any]:
    """Return the ACLs that one broker enforces, which it lists in sorted order."""
    host, _, port = address.rpartition(":")
    connection = await create_conn(host, int(port))
    try:
        response = await connection.send(DescribeAclsRequest(_ANY, None, _ANY, None, None, _ANY, _ANY))
    finally:
        connection.close()
    assert response.error_code == 0, response.error_message
    return response.resources


class _Kafka:
    """The broker's container."""

    def __init__(self, environment: Mapping[str, Any], certificates: str) -> None:
        self._users = {"admin": "admin", "test": "test", "test2": "test2"}
        self.broker = Broker(
            port=environment["ADVERTISED_PORT"],
            listeners={
                "SSL": environment["ADVERTISED_SSL_PORT"],
                "SASL_PLAINTEXT": environment["ADVERTISED_SASL_PLAINTEXT_PORT"],
                "SASL_SSL": environment["ADVERTISED_SASL_SSL_PORT"],
            },
            settings={
                "num_partitions": str(environment["NUM_PARTITIONS"]),
                "ssl_certificate_file": f"{certificates}/server.crt",
                "ssl_key_file": f"{certificates}/server.key",
                "ssl_client_ca_file": f"{certificates}/ca.crt",
                "ssl_client_auth": "required",
                "sasl_enabled_mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
                **WITH_RULES,
            },
            users=self._users,
        )

    def exec_run(self, command: str | Sequence[str], **_: Any) -> tuple[int, bytes]:
        text = command if isinstance(command, str) else " ".join(command)
        if "kafka-configs.sh" in text and (found := _SCRAM_USER.search(text)):
            self._users[found[2]] = found[1]
            self.broker.write_users(self._users)
            return 0, b""
        if "kafka-acls.sh" in text:
            _change_rules(self.broker.bootstrap, text.split()[1:])
            return 0, b""
        return 1, f"Strandline has nothing that does this: {text}".encode()

    def stop(self) -> None:
        self.broker.stop()


class _Containers:
    def run(
        self,
        *,
        volumes: Mapping[Any, Mapping[str, str]],
        environment: Mapping[str, Any] | None = None,
        working_dir: str = "",
        **_: Any,
    ) -> _Shell | _Kafka:
        mounts = {binding["bind"]: str(path) for path, binding in volumes.items()}
        if environment is None:
            return _Shell(working_dir, mounts)
        return _Kafka(environment, mounts["/ssl_cert"])


class _Images:
    def pull(self, _image: str) -> None:
        """The broker is here already."""


class _Client:
    def __init__(self) -> None:
        self.containers = _Containers()
        self.images = _Images()

    def close(self) -> None:
        """Nothing is open."""


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    of_brokers = [item for item in items if "kafka_server" in getattr(item, "fixturenames", ())]
    config.hook.pytest_deselected(items=[item for item in items if item not in of_brokers])
    items[:] = of_brokers


@pytest.hookimpl(tryfirst=True)
def pytest_fixture_setup(fixturedef: pytest.FixtureDef[Any]) -> None:
    """Reserve the brokers' ports, because the suite only probes them, and only for one broker."""
    if fixturedef.argname == "unused_port":
        fixturedef.func = lambda: reserve_port


_init_topic = NewTopic.__init__


def _init_replicated(
    self: NewTopic, name: str, num_partitions: int, replication_factor: int, **rest: Any
) -> None:
    """Ask for as many replicas as there are brokers where the suite, made for one broker, asks for one."""
    _init_topic(self, name, num_partitions, FACTOR if replication_factor == 1 else replication_factor, **rest)


NewTopic.__init__ = _init_replicated  # type: ignore[method-assign]
_docker = types.ModuleType("docker")
_docker.from_env = _Client  # type: ignore[attr-defined]
_docker.models = types.SimpleNamespace(containers=types.SimpleNamespace(Container=_Kafka))  # type: ignore[attr-defined]
sys.modules["docker"] = _docker
