"""Plays the StatefulSet controller, and checks after every write which clients reach which pods.

The checks share no code with the operator. They evaluate the stored objects for a few sample clients, and take a pod's
authentication from the spec that its template was written for.
"""

import copy
import ipaddress
import json
import random
import zlib
from dataclasses import replace
from typing import Any, cast

from tests.harness.open_cluster import opened
from tests.harness.operator.clusters.bench import PODS, ROOT, SERVICES
from tests.harness.operator.clusters.pods import pod
from tests.harness.operator.kubernetes.builders import SETTINGS, UID, cluster_of
from tests.harness.operator.kubernetes.fake_api import FakeApi

from strandline_cluster.model import Object
from strandline_operator.clusters.resources import ResourceLoop
from strandline_operator.kubernetes.blueprint import Blueprint, blueprint_of
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.objects import children, merged_template
from strandline_operator.kubernetes.plan import stamped

POLICY = "/apis/networking.k8s.io/v1/namespaces/shop/networkpolicies/demo-broker"
ROUTES = "/apis/gateway.networking.k8s.io/v1/namespaces/shop/tlsroutes"
CONFIG_MAPS = "/api/v1/namespaces/shop/configmaps"
WITH_ROUTES = replace(SETTINGS, tls_routes=True)
NAMESPACE_NAME = "kubernetes.io/metadata.name"
NAMESPACES = ("a", "b", "c")
ADDRESSES = ("10.1.0.1", "10.2.0.1", "192.0.2.1")
SCHEME = "example.org/scheme"
Spec = dict[str, Any]


def namespaces(*names: str) -> list[Object]:
    """Return the peers of a policy that admits these namespaces."""
    expression = {"key": NAMESPACE_NAME, "operator": "In", "values": list(names)}
    return [{"namespaceSelector": {"matchExpressions": [expression]}}]


def admitted_by(peers: list[Object] | None) -> set[str]:
    """Return the sample clients that peers admit. The clients' pods have no labels."""
    if peers is None:
        return {*NAMESPACES, *ADDRESSES}
    clients = set()
    for peer in peers:
        if block := peer.get("ipBlock"):
            clients |= _in_ranges([block["cidr"]]) - _in_ranges(block.get("except", []))
        elif "namespaceSelector" in peer and _selects(peer.get("podSelector", {}), {}):
            clients |= {
                name for name in NAMESPACES if _selects(peer["namespaceSelector"], {NAMESPACE_NAME: name})
            }
    return clients


def _in_ranges(ranges: list[str]) -> set[str]:
    networks = [ipaddress.ip_network(cidr) for cidr in ranges]
    return {address for address in ADDRESSES if any(ipaddress.ip_address(address) in net for net in networks)}


def _selects(selector: Object, labels: dict[str, str]) -> bool:
    has_labels = selector.get("matchLabels", {}).items() <= labels.items()
    return has_labels and all(
        labels.get(entry["key"]) in entry["values"] for entry in selector.get("matchExpressions", ())
    )


def _paths(kind: str, scheme: str | None, ranges: list[str] | None, gateway: str | None) -> set[str]:
    """Name the ways in which clients from outside pass a Service."""
    if gateway:
        return {f"gateway {gateway}"}
    if kind not in ("NodePort", "LoadBalancer"):
        return set()
    return {f"{kind} {scheme} {address}" for address in _in_ranges(ranges or ["0.0.0.0/0"])}


def _declared_clients(spec: Spec, listener: Object) -> set[str]:
    gateway = listener["parentRefs"][0]["name"] if "parentRefs" in listener else None
    scheme = listener.get("serviceAnnotations", {}).get(SCHEME)
    paths = _paths(listener.get("type", ""), scheme, listener.get("loadBalancerSourceRanges"), gateway)
    return paths | admitted_by(spec["networkPolicy"].get("clients"))


def revision_of(template: Object) -> str:
    return f"{zlib.crc32(json.dumps(template, sort_keys=True).encode()):x}"


class Observer:
    """Records each write after which a client reaches a port with an authentication that no spec has allowed it."""

    def __init__(self, api: FakeApi) -> None:
        self.api = api
        self.specs: list[Spec] = []
        self.violations: list[str] = []
        self.checked_writes = 0
        self._spec_by_revision: dict[str, Spec] = {}
        api.on_write = self._check

    def policy_admits(self, port: int) -> set[str]:
        """Return the sample clients that the stored NetworkPolicy admits to a port."""
        clients = set()
        for rule in self.api.objects[POLICY]["spec"]["ingress"]:
            if port in [entry["port"] for entry in rule["ports"]]:
                clients |= admitted_by(rule.get("from"))
        return clients

    def services_admit(self, pod_name: str, port: int) -> set[str]:
        """Return the ways in which clients from outside reach a port of a pod."""
        labels = self.api.objects[ROOT]["spec"]["template"]["metadata"]["labels"]
        labels = labels | {"statefulset.kubernetes.io/pod-name": pod_name}
        paths = set()
        for path, service in self.api.objects.items():
            if not path.startswith(SERVICES):
                continue
            spec, metadata = service["spec"], service["metadata"]
            if spec["selector"].items() <= labels.items() and port in [
                entry["port"] for entry in spec["ports"]
            ]:
                scheme = metadata["annotations"].get(SCHEME)
                paths |= _paths(spec.get("type", ""), scheme, spec.get("loadBalancerSourceRanges"), None)
                route = self.api.objects.get(f"{ROUTES}/{metadata['name']}")
                if route and route["spec"]["rules"][0]["backendRefs"][0]["port"] == port:
                    paths.add(f"gateway {route['spec']['parentRefs'][0]['name']}")
        return paths

    def running_specs(self) -> list[tuple[str, Spec]]:
        """Return each pod's name with its spec, and with the template's spec, with which it may return at any time."""
        stateful_set = self.api.objects[ROOT]["spec"]
        running = []
        for broker_id in range(stateful_set["replicas"]):
            name = f"demo-broker-{broker_id}"
            running.append((name, self._spec_by_revision[revision_of(stateful_set["template"])]))
            if existing := self.api.objects.get(f"{PODS}/{name}"):
                revision = existing["metadata"]["labels"]["controller-revision-hash"]
                running.append((name, self._spec_by_revision[revision]))
        return running

    def _check(self, path: str, obj: Object) -> None:
        if path == ROOT:
            self._spec_by_revision.setdefault(revision_of(obj["spec"]["template"]), self.specs[-1])
        if ROOT not in self.api.objects:
            return
        self.checked_writes += 1
        for name, spec in self.running_specs():
            for listener in spec["listeners"]:
                port = listener["port"]
                if "authentication" in listener:
                    continue
                reaching = self.policy_admits(port) | self.services_admit(name, port)
                if strangers := reaching - self._allowed_without_credentials(port):
                    self.violations.append(f"after {path}: {sorted(strangers)} reach port {port} of {name}")

    def _allowed_without_credentials(self, port: int) -> set[str]:
        allowed = set()
        for spec in self.specs:
            for listener in spec["listeners"]:
                if listener["port"] == port and "authentication" not in listener:
                    allowed |= _declared_clients(spec, listener)
        return allowed


async def start_pod(api: FakeApi, broker_id: int) -> None:
    """Replace a pod with a ready one from the StatefulSet's template."""
    path = f"{PODS}/demo-broker-{broker_id}"
    if path in api.objects:
        await api.remove(path)
    template = copy.deepcopy(api.objects[ROOT]["spec"]["template"])
    started = pod(broker_id, conditions=[{"type": "Ready", "status": "True"}])
    started["metadata"]["annotations"] = template["metadata"]["annotations"]
    started["metadata"]["labels"] |= template["metadata"]["labels"] | {
        "controller-revision-hash": revision_of(template)
    }
    await api.put(path, started | {"spec": template["spec"] | {"nodeName": f"node-{broker_id}"}})


class Rollout(Observer):
    """A Cluster whose pods the test restarts. Every pass is that of a new operator, which remembers nothing."""

    def __init__(self) -> None:
        super().__init__(FakeApi())
        self.settings = WITH_ROUTES
        self._client = KubernetesClient(cast(Any, self.api))

    async def start(self, spec: Spec) -> None:
        await self.api.put("/api/v1/namespaces/shop/secrets/tls", {"metadata": {"name": "tls"}})
        await self.commit(spec)
        await self.restart(0, 1)

    async def commit(self, spec: Spec) -> None:
        self.specs.append(spec)
        await self.settle()

    async def commit_at_once(self, spec: Spec) -> None:
        """Write the objects all at once, without regard to the running pods."""
        self.specs.append(spec)
        blueprint = Blueprint(cluster_of(opened(spec)), "shop", self.settings, 2)
        for obj in children(blueprint):
            await self._client.apply(stamped(obj))

    async def restart(self, *broker_ids: int) -> None:
        for broker_id in broker_ids:
            await start_pod(self.api, broker_id)
            await self.settle()

    async def settle(self) -> None:
        """Run passes until one writes nothing."""
        for _ in range(5):
            writes = len(self.api.writes)
            await self._run_pass()
            if len(self.api.writes) == writes:
                return
        raise AssertionError(f"the operator keeps writing: {self.api.writes[-5:]}")

    def names(self, collection: str) -> set[str]:
        return {path.rpartition("/")[2] for path in self.api.objects if path.startswith(collection)}

    def ports(self, service: str) -> set[int]:
        return {entry["port"] for entry in self.api.objects[f"{SERVICES}/{service}"]["spec"]["ports"]}

    async def _run_pass(self) -> None:
        controller = cast(Any, type("Controller", (), {"process_ended": None}))
        loop = ResourceLoop(
            self._client,
            controller,
            "shop",
            "demo",
            self.settings,
            notify=lambda notice: None,
            rng=random.Random(7),
        )
        pods = [obj for path, obj in self.api.objects.items() if path.startswith(PODS)]
        loop.pods.pods = {obj["metadata"]["name"]: obj for obj in pods}
        observed = await loop._observe(UID)
        cluster = cluster_of(opened({"replicas": 2, **self.specs[-1]}))
        blueprint = blueprint_of(cluster, "shop", self.settings, observed, pods)
        await loop._apply_spec(blueprint, merged_template(blueprint), observed)
