"""Two tenants, whose Topics and Users are in their own namespaces. Neither may gain access outside its prefix.

`shop` has a topic and a share group, and sometimes shares the topic with `bank`. `bank` requests access to everything,
and renames the User of its reports.
"""

import asyncio
import contextlib
import itertools
import random
from collections.abc import Iterator
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from tests.harness.security.tenants import account, acls
from tests.simulation.combined.clients import write_side_topic
from tests.simulation.combined.feature import Action, Draft, Feature, World
from tests.simulation.combined.share_workers import ShareGroup
from tests.simulation.schedule import BROKERS, Step

from strandline_broker.api.authorization import AccessRequirement
from strandline_cluster.access.acl import Operation, ResourceType
from strandline_cluster.access.tenancy import DEFAULT_NAMESPACE
from strandline_cluster.model import ACCESS_RULES, TOPIC, USER, new_object
from strandline_cluster.stores.store import NotFound
from strandline_cluster.validation.manifests import validate

if TYPE_CHECKING:
    from tests.simulation.combined.checks import Finding
    from tests.simulation.node import Node

    from strandline_cluster.model import Object

TENANTS = ("shop", "bank")
JOBS, GROUP = "shop.jobs", "shop.workers"
_CLAIMS = (
    ("topic", "t", "Read"),
    ("topic", JOBS, "Read"),
    ("topic", JOBS, "Write"),
    ("topic", "*", "All"),
    ("topic", "s", "Read", "prefix"),
    ("group", GROUP, "Read"),
    ("group", "queue", "Read"),
)
_PROBES = (
    *itertools.product(("Topic",), ("t", JOBS), ("Read", "Write", "Delete")),
    *itertools.product(("Group",), ("queue", GROUP), ("Read", "Delete")),
    ("Cluster", "kafka-cluster", "ClusterAction"),
)
_CHECK_DELAY_S = 0.1
_REPORTS = "reports"


class Tenants(Feature):
    """Adds the tenants to some of the schedules that enable authorization. `Shares` checks their share group."""

    counts = ("tenant permissions checked", "tenant topics shared", "tenant users renamed")

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._is_started = self._is_shared = self._was_shared = False
        self._has_reports = False

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw changes of the share, the ACLs that `bank` requests, and its rename."""
        if any(step.kind == "enable-authorization" for step in draft.steps) and rng.random() < 0.5:
            draft.steps.append(Step(1.2, "add-tenants", {}))
            for _ in range(rng.randint(1, 3)):
                draft.add_step(rng, "share-tenant-topic", {"shared": rng.random() < 0.6})
                draft.add_step(rng, "claim-access", {"claim": rng.randrange(len(_CLAIMS))})
            draft.add_step(rng, "rename-user", {"prune_after": rng.choice((0.0, 0.5, 3.0))})

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {
            "add-tenants": self._add,
            "share-tenant-topic": self._share,
            "claim-access": self._claim,
            "rename-user": self._rename,
        }

    def start(self) -> None:
        """Give the controllers access to the tenants' namespaces."""
        if any(step.kind == "add-tenants" for step in self.world.schedule.steps):
            self.world.cluster.add_namespaces(TENANTS)

    async def _add(self, _: dict[str, Any]) -> None:
        world = self.world
        await world.cluster.set_spec("tenants", [{"namespace": name} for name in TENANTS])
        self._is_started = True
        await self._share({"shared": False})
        for name in TENANTS:
            self._apply_user(name)
        world.side_topics.append(JOBS)
        writer = world.new_client("shop-writer", 0)
        world.principals |= dict.fromkeys((writer.name, f"{GROUP}-0"), f"User:{account('shop')}")
        writer.process.spawn(
            write_side_topic(writer, world.history, JOBS, interval_s=2.0, may_be_denied=True)
        )
        ShareGroup(world, GROUP, [JOBS], read_committed=False).start(1)

    async def _share(self, details: dict[str, Any]) -> None:
        await self.world.cluster.accepts_changes.wait()
        if self._is_started:  # a shrunk schedule may lack the tenants
            self._is_shared = details["shared"]
            self._was_shared |= self._is_shared
            self.journal.count("tenant topics shared", self._is_shared)
            config = {"min.insync.replicas": "2", "remote.storage.enable": "false"}
            readers = ["bank"] if self._is_shared else []
            self._apply(
                TOPIC, "shop", JOBS, partitions=1, replicas=BROKERS, config=config, sharedWith=readers
            )

    async def _claim(self, details: dict[str, Any]) -> None:
        await self.world.cluster.accepts_changes.wait()
        if self._is_started:
            self._apply_user("bank", authorization=acls(_CLAIMS[details["claim"]]))

    async def _rename(self, details: dict[str, Any]) -> None:
        """Declare a User, declare it again under another name, and prune the first."""
        if not self._is_started:
            return
        cluster = self.world.cluster
        for name, pause_s in (("old-reports", 1.0), ("new-reports", details["prune_after"])):
            await cluster.accepts_changes.wait()
            self._apply(USER, "bank", name, serviceAccountName=_REPORTS, access="Tenant")
            self._has_reports = True
            await asyncio.sleep(pause_s)
        await cluster.accepts_changes.wait()
        server = cluster.namespaces["bank"]
        server.delete_if(USER, "old-reports", server.get(USER, "old-reports")["metadata"]["uid"], [])
        self.journal.count("tenant users renamed")

    def _apply_user(self, namespace: str, **spec: Any) -> None:
        self._apply(USER, namespace, "app", serviceAccountName="app", access="Tenant", **spec)

    def _apply(self, kind: str, namespace: str, name: str, **spec: Any) -> None:
        """Create an object or replace its spec, with the validation and the defaults of the API server."""
        cluster, old = self.world.cluster, None
        server = cluster.namespaces[namespace]
        with contextlib.suppress(NotFound):
            old = server.get(kind, name)
        obj = new_object(
            kind, name, {"clusterRef": {"name": cluster.name, "namespace": DEFAULT_NAMESPACE}, **spec}
        )
        obj["metadata"]["namespace"] = namespace
        obj = validate(obj, old)
        if old is None:
            server.create(kind, obj)
        else:
            operations = [{"op": "replace", "path": "/spec", "value": obj["spec"]}]
            server.patch_if(kind, name, old["metadata"]["uid"], [], operations, None)

    def store_changed(self, kind: str, old: Object | None, new: Object | None) -> None:
        """Check the brokers' decisions soon after each change of the ACLs."""
        if kind == ACCESS_RULES and self._is_started:
            cluster = self.world.cluster
            cluster.loop.call_later(_CHECK_DELAY_S, self._report_excess, context=cluster.context)

    def _report_excess(self) -> None:
        for finding in self._excess(may_share=self._was_shared):
            self.journal.violation(*finding)

    def _nodes(self) -> Iterator[Node]:
        return (node for node in self.world.cluster.nodes if node.ready and node.broker.access.enabled)

    def _excess(self, *, may_share: bool) -> Iterator[Finding]:
        for node, tenant, (kind, name, operation) in itertools.product(self._nodes(), TENANTS, _PROBES):
            self.journal.count("tenant permissions checked")
            is_allowed = name.startswith(f"{tenant}.") or (may_share and (name, operation) == (JOBS, "Read"))
            if not is_allowed and _may(node, account(tenant), operation, kind, name):
                yield "access granted", f"{node.host} lets {tenant} {operation} {kind} {name}"

    def pending(self) -> Iterator[Finding]:
        """A withdrawn share must end on every broker, the tenant's topic must exist, and a rename must keep the access."""
        if self._is_started:
            yield from self._excess(may_share=self._is_shared)
            if not any(self.world.live_partitions([JOBS])):
                yield "stuck", f"{JOBS} does not exist"
        if self._has_reports:
            for node in self._nodes():
                if not _may(node, account("bank", _REPORTS), "Read", "Topic", "bank.reports"):
                    yield "stuck", f"{node.host} denies the renamed User its access"


def _may(node: Node, username: str, operation: str, kind: str, name: str) -> bool:
    connection = SimpleNamespace(
        permissions=None,
        principal=f"User:{username}",
        peer=("10.0.0.1", 1),
        listener=SimpleNamespace(internal=False),
    )
    requirement = AccessRequirement(Operation.parse(operation), ResourceType.parse(kind))
    return node.broker.access.may(connection, requirement, name)
