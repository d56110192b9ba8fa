"""Heavy modules load only when they are needed, and never while a broker serves its first request.

Each test needs a new interpreter, because the test process has already imported everything.
"""

import subprocess
import sys

import pytest
from tests.real.ports import reserve_ports

CLI = "strandline_cli.commands"
INTER_BROKER = """
import asyncio, random, sys
from concurrent.futures import ThreadPoolExecutor
from strandline_broker.seams.clock import SystemClock
from strandline_broker.config.broker import load
from strandline_broker.authentication.inter_broker import InterBroker
from strandline_broker.net.peers import PeerError
from strandline_broker.seams.local_network import LocalNetwork
keys = ["broker_id=1", "data_dir=/d", "store=sqlite:/c", f"inter_broker_token_file={sys.argv[1]}"]
opened = InterBroker.open(
    load(None, keys, {}), clock=SystemClock(), rng=random.Random(1), executor=ThreadPoolExecutor(1)
)
"""


def printed_words(code: str, *arguments: object) -> list[str]:
    command = [sys.executable, "-c", f"import sys\n{code}", *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


@pytest.fixture
def token_file(tmp_path):
    path = tmp_path / "token"
    path.write_text("a1" * 32)
    return path


@pytest.mark.parametrize(
    ("code", "unwanted"),
    [
        pytest.param(
            "from strandline_broker.api import dispatch\n"
            "from strandline_broker.api.handlers import api_versions, metadata",
            {"kio", "aiohttp", "yaml"},
            id="dispatch",
        ),
        pytest.param("import strandline_protocol.cold", {"kio"}, id="generic-codec"),
        pytest.param(
            f"import {CLI}.topics, {CLI}.groups, {CLI}.consume, {CLI}.produce, {CLI}.quotas, {CLI}.transactions",
            {
                "asyncio",
                "kafka",
                "confluent_kafka",
                "orjson",
                "sqlite3",
                "yaml",
                "strandline_cluster.model",
            },
            id="client-commands",
        ),
        pytest.param(
            f"from {CLI}.dev import dev", {"asyncio", "orjson", "rich", "sqlite3"}, id="dev-command"
        ),
        pytest.param(f"from {CLI}.broker import broker", {"kopf"}, id="broker-command"),
        pytest.param(
            "from strandline_tiered.stores import open_store, s3_store\nopen_store.open_bucket(sys.argv[1])",
            {"aiobotocore", "botocore"},
            id="directory-bucket",
        ),
    ],
)
def test_heavy_modules_are_not_loaded(code, unwanted, tmp_path):
    assert not unwanted & set(printed_words(f"{code}\nprint(*sys.modules)", tmp_path))


def test_kopf_finds_its_handlers_in_the_package():
    code = """
import kopf.cli, strandline_operator
from kopf._core.intents import registries
print(*(handler.id for handler in registries.get_default_registry()._spawning.get_all_handlers()))
"""
    assert printed_words(code) == ["operate"]


def test_the_first_group_shard_loads_nothing_after_the_warm_up():
    code = """
import random
import strandline_broker.run
from strandline_broker.coordinator import groups
from strandline_broker.group.config import GroupConfig
groups.warm_up()
loaded = set(sys.modules)
groups._new_shard(GroupConfig(), random.Random(0), None)
print(*(set(sys.modules) - loaded))
"""
    assert printed_words(code) == []


def test_a_broker_without_connections_loads_no_cryptography(token_file):
    names = printed_words(INTER_BROKER + "asyncio.run(opened).peers(None)\nprint(*sys.modules)", token_file)
    loaded = [name.removeprefix("strandline_broker.") for name in names]
    found = [name for name in loaded if name.startswith("security.") or name.endswith("sasl")]
    assert sorted(found) == ["security.exchange", "security.principals", "strandline_protocol.sasl"]


def test_the_first_connections_load_and_derive_nothing_after_the_warm_up(token_file):
    code = """
async def scenario():
    made = await opened
    made.warm_up()
    loaded, derived = set(sys.modules), made._derived
    made._make_authenticator()
    assert derived is not None and made._current_users() is derived.users
    try:
        await made.peers(LocalNetwork()).connect("127.0.0.1", int(sys.argv[2]))
    except PeerError:
        print("rejected", *(set(sys.modules) - loaded))
asyncio.run(scenario())
"""
    assert printed_words(INTER_BROKER + code, token_file, reserve_ports()) == ["rejected"]


def test_two_threads_load_the_request_and_the_response_of_one_version():
    """The warm-up thread does this while the event loop serves the same API."""
    code = """
from concurrent.futures import ThreadPoolExecutor, wait
from strandline_protocol.apis import ApiKey
from strandline_protocol.schema import struct_of
loads = []

def load_response_during_import(event, arguments):
    if event == "import" and arguments[0] == "kio.schema.create_topics.v7.response" and not loads:
        loads.append(ThreadPoolExecutor(1).submit(struct_of, ApiKey.CREATE_TOPICS, 7, is_request=False))
        wait(loads, timeout=0.5)  # lets the other thread run until it blocks

sys.addaudithook(load_response_during_import)
print(struct_of(ApiKey.CREATE_TOPICS, 7, is_request=True).is_request, loads[0].result().is_request)
"""
    assert printed_words(code) == ["True", "False"]
