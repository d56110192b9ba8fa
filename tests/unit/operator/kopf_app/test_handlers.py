import asyncio
import inspect
import itertools
from unittest.mock import Mock

import kopf
import pytest
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_operator.kopf_app.handlers import (
    Backoffs,
    cluster_event,
    configure,
    member_event,
    operate,
    run_operator,
)
from strandline_operator.kubernetes.settings import OperatorSettings


def test_kopf_gets_the_tuned_settings() -> None:
    settings = kopf.OperatorSettings()
    configure(settings)
    assert settings.peering.standalone
    assert settings.scanning.disabled
    assert settings.queueing.worker_limit is None, "with one, a thousand Topics come in at a crawl"
    assert settings.persistence.finalizer == "strandline.io/cluster"
    assert max(settings.queueing.error_delays) <= 5


def test_the_operator_survives_an_api_server_outage() -> None:
    pauses = list(itertools.islice(Backoffs(), 200))
    assert sum(pauses) > 300
    assert max(pauses) <= 5
    assert list(itertools.islice(Backoffs(), 3)) == pauses[:3]


def test_kopf_gets_an_explicit_identity(monkeypatch: pytest.MonkeyPatch) -> None:
    given: dict[str, object] = {}

    async def operator(**arguments: object) -> None:
        given.update(arguments)

    monkeypatch.setattr(kopf, "operator", operator)
    run_operator(Mock(), OperatorSettings(identity="strandline-operator-x"), None)
    assert given["identity"] == "strandline-operator-x", "a pod's user has none, and Kopf fails without"


@pytest.mark.parametrize("handler", [cluster_event, member_event])
def test_event_handlers_run_on_the_event_loop(handler) -> None:
    assert inspect.iscoroutinefunction(handler), "Kopf would call it in a thread"


@pytest.mark.parametrize("has_finalizer", [True, False])
@run_with(run_with_virtual_threads)
async def test_the_daemon_ends_with_its_cluster(has_finalizer) -> None:
    memo = kopf.Memo(application=Mock(operate=lambda namespace, name, stopped: stopped()))
    cluster, stopped = {"namespace": "shop", "name": "demo", "memo": memo}, asyncio.Event()
    daemon = asyncio.create_task(operate(stopped=stopped, **cluster))
    await asyncio.sleep(1)
    assert not daemon.done()
    if has_finalizer:
        stopped.set()
    else:
        await cluster_event(event={"type": "DELETED"}, uid="u1", body=kopf.Body({}), **cluster)
    await asyncio.wait_for(daemon, 1)
