"""The checks and warnings of the broker process before the broker starts."""

import asyncio
from pathlib import Path

import pytest
from tests.virtual.async_plugin import run_with

from strandline_broker import run
from strandline_broker.config.broker import load
from strandline_cluster.model import CLUSTER, new_object
from strandline_cluster.stores.sqlite_store import SqliteStore

OWN = ["broker_id=0", "data_dir=/d"]


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        ((), ""),
        (
            ("listeners=PLAINTEXT://:9092",),
            "listener PLAINTEXT listens on every address of this machine without encryption or authentication",
        ),
        (("listeners=PLAINTEXT://[::]:9092", "advertised_listeners=PLAINTEXT://h:9092"), "every address"),
        (
            ("listeners=SASL_PLAINTEXT://:9092", "sasl_users_file=/u"),
            "listener SASL_PLAINTEXT listens on every address of this machine without encryption: ",
        ),
        (("listeners=PLAINTEXT://127.0.0.1:9092",), ""),
        (("listeners=SSL://:9092", "ssl_certificate_file=/c", "ssl_key_file=/k"), ""),
    ],
)
def test_listeners_that_are_open_to_all_are_named(
    settings: tuple[str, ...], said: str, caplog: pytest.LogCaptureFixture
) -> None:
    run.warn_of_open_listeners(load(None, [*OWN, "store=sqlite:/s", *settings], {}))
    assert said in caplog.text
    assert bool(said) == bool(caplog.records)


@run_with(asyncio.run)
async def test_a_broker_belongs_to_the_one_cluster_of_its_store(tmp_path: Path) -> None:
    store = SqliteStore(tmp_path / "s")
    config = load(None, [*OWN, f"store=sqlite:{tmp_path}/s"], {})
    assert (await run.with_stored_name(config, store)).cluster_name == "dev"
    await store.create(CLUSTER, new_object(CLUSTER, "demo", {"replicas": 1}))
    assert (await run.with_stored_name(config, store)).cluster_name == "demo"
    await store.create(CLUSTER, new_object(CLUSTER, "dev", {"replicas": 1}))
    assert (await run.with_stored_name(config, store)).cluster_name == "dev", "the setting's own default"
    await store.close()


@pytest.mark.parametrize(("path", "cause"), [("/a,/b", "commas"), ("~/data", "`~`"), ("/a~b", "")])
def test_a_data_directory_that_is_taken_literally_causes_a_warning(
    caplog: pytest.LogCaptureFixture, path: str, cause: str
) -> None:
    run.warn_of_literal_data_dir(path)
    assert cause in caplog.text if cause else not caplog.text
