"""A real API server accepts the CRDs, and evaluates their CEL rules as `strandline dev` does."""

import asyncio
import itertools
from functools import partial
from typing import Any

import orjson
import pytest
from tests.harness.operator.rule_cases import CASES, TOPIC, Case
from tests.real import fast_yaml
from tests.real.servers.kubernetes_api import (
    CRDS,
    DEFINITIONS,
    MERGE_PATCH,
    create_namespace,
    delete_namespace,
    install_definitions,
    open_api,
    post,
    when_served,
)
from tests.real.waiting import HANG_TIMEOUT_S

from strandline_cluster.stores.kubernetes_api import ApiRejection, KubernetesApi

pytestmark = pytest.mark.kubernetes
PLURALS = {"Topic": "topics", "Cluster": "clusters", "User": "users"}


async def rejection_of(api: KubernetesApi, namespace: str, case: Case) -> str | None:
    obj = case.object()
    path = f"/apis/{obj['apiVersion']}/namespaces/{namespace}/{PLURALS[obj['kind']]}"
    strict = {"fieldValidation": "Strict"}
    try:
        if not case.update:
            await api.request("POST", path, query={**strict, "dryRun": "All"}, body=orjson.dumps(obj))
            return None
        stored = await post(api, path, case.base)
        name = stored["metadata"]["name"]
        try:
            body = orjson.dumps({**obj, "metadata": {**stored["metadata"], **obj["metadata"]}})
            await api.request("PUT", f"{path}/{name}", query=strict, body=body)
        finally:
            await api.request("DELETE", f"{path}/{name}")
    except ApiRejection as refusal:
        return str(refusal)
    return None


def test_the_api_server_evaluates_the_rules_as_dev_does(kubeconfig: str) -> None:
    async def scenario() -> list[str]:
        api = open_api(kubeconfig)
        wrong = []
        try:
            await install_definitions(api)
            namespace = await create_namespace(api)
            try:
                for case in CASES:
                    found = await rejection_of(api, namespace, case)
                    if (found is None) != (case.refusal is None) or (case.refusal or "") not in (found or ""):
                        wrong.append(f"{case.name}: expected {case.refusal!r}, found {found!r}")
            finally:
                await delete_namespace(api, namespace)
        finally:
            await api.close()
        return wrong

    assert asyncio.run(scenario()) == []


def test_the_definitions_are_structural_and_complete(kubeconfig: str) -> None:
    names = [
        fast_yaml.load(path.read_text(encoding="utf-8"))["metadata"]["name"]
        for path in sorted(CRDS.glob("*.yaml"))
    ]

    async def scenario() -> None:
        api = open_api(kubeconfig)
        try:
            await install_definitions(api)
            for name in names:
                await check(api, name)
        finally:
            await api.close()

    async def check(api: KubernetesApi, name: str) -> None:
        async with asyncio.timeout(HANG_TIMEOUT_S):
            while True:
                found: dict[str, Any] = await api.request("GET", f"{DEFINITIONS}/{name}")
                conditions = {c["type"]: c["status"] for c in found["status"].get("conditions") or ()}
                if conditions.get("Established") == "True":
                    break
                await asyncio.sleep(0.1)
        assert conditions.get("NonStructuralSchema", "False") == "False"
        assert conditions["NamesAccepted"] == "True"

    asyncio.run(scenario())


def test_objects_from_before_the_rules_for_settings_stay_updatable(kubeconfig: str) -> None:
    old = fast_yaml.load((CRDS / "topics.yaml").read_text(encoding="utf-8"))
    spec = old["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]
    del spec["properties"]["config"]["x-kubernetes-validations"]
    topic = {**TOPIC, "spec": {"clusterRef": {"name": "demo"}, "config": {"retention.sm": "soon"}}}

    async def scenario() -> list[Any]:
        api = open_api(kubeconfig)
        try:
            namespace = await create_namespace(api)
            path = f"/apis/strandline.io/v1alpha1/namespaces/{namespace}/topics"

            async def patch(body: dict[str, Any], subresource: str = "") -> Any:
                where = f"{path}/{topic['metadata']['name']}{subresource}"
                return await when_served(
                    partial(api.request, "PATCH", where, body=orjson.dumps(body), content_type=MERGE_PATCH)
                )

            try:
                body = orjson.dumps({"spec": old["spec"]})
                await api.request(
                    "PATCH", f"{DEFINITIONS}/{old['metadata']['name']}", body=body, content_type=MERGE_PATCH
                )
                async with asyncio.timeout(HANG_TIMEOUT_S):
                    while True:  # until the server has taken over the definition
                        try:
                            await when_served(partial(post, api, path, topic))
                            break
                        except ApiRejection:
                            await asyncio.sleep(0.2)
                await install_definitions(api)
                async with asyncio.timeout(HANG_TIMEOUT_S):
                    for attempt in itertools.count():  # another value each time: what stays is not judged
                        try:
                            await patch({"spec": {"config": {"retention.sm": f"later {attempt}"}}})
                            await asyncio.sleep(0.2)
                        except ApiRejection:
                            break
                changed = await patch(
                    {"spec": {"partitions": 2}, "metadata": {"finalizers": ["strandline.io/topic"]}}
                )
                shown = await patch({"status": {"offline": 1}}, "/status")
                mended = await patch({"spec": {"config": {"retention.sm": None, "retention.ms": "7d"}}})
                return [changed["spec"]["partitions"], shown["status"]["offline"], mended["spec"]["config"]]
            finally:
                await install_definitions(api)
                await delete_namespace(api, namespace)
        finally:
            await api.close()

    assert asyncio.run(scenario()) == [2, 1, {"retention.ms": "7d"}]
