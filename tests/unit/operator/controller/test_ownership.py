"""Takeovers, renames and undeletes over a new topic, with the real controller on virtual time."""

import asyncio
import json
import random

import pytest
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.api.topics import new_topic_object
from strandline_cluster.formats import FORMAT_VERSION
from strandline_cluster.model import (
    CLUSTER,
    LABEL_CREATED_BY,
    LEASE,
    PARTITION_SET,
    TOPIC,
    BrokerLease,
    BrokerPhase,
    PartitionSet,
    new_object,
)
from strandline_cluster.model.declaration import ANNOTATION_DELETED_BY_CLIENT, ANNOTATION_LAST_APPLIED
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import Unavailable
from strandline_cluster.validation.quantity import format_time
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.loop import Controller
from strandline_operator.controller.runtime.record_checks import RecordChecker
from strandline_operator.controller.world import ANNOTATION_UNDELETE

ARGO_CD = {"argocd.argoproj.io/tracking-id": "shop:strandline.io/Topic:shop/orders"}
HELM = {"meta.helm.sh/release-name": "shop"}
TENANTS = [{"namespace": "apps"}, {"namespace": "trusted", "prefix": ""}]
FOREVER = {"retention.ms": "-1"}
HOUR = {"retention.ms": "3600000"}


class FaultyStore:
    """A store whose lists of Topics can fail, and whose watches of Topics can stall."""

    def __init__(self, store, bench):
        self._store, self._bench = store, bench

    def __getattr__(self, name):
        return getattr(self._store, name)

    async def list(self, kind, label=None):
        if kind == TOPIC and self._bench.lists_fail:
            raise Unavailable("the list has timed out")
        return await self._store.list(kind, label)

    async def watch(self, kind, version):
        async for event in self._store.watch(kind, version):
            while kind == TOPIC and self._bench.watches_stall:
                await asyncio.sleep(0.5)
            yield event


class Bench:
    def __init__(self):
        self.store = SqliteStore(":memory:", now_ms=self.now_ms)
        self.lists_fail = self.watches_stall = False
        self.notices = []
        self.log_end = 0
        """The end offset that the broker reports for the last partition, or None if it does not respond."""
        self.readers = []
        """The groups that have members on the topic, or None if the coordinators are loading."""
        self._tasks = []

    def now_ms(self):
        return 1_700_000_000_000 + round(asyncio.get_running_loop().time() * 1000)

    def start(self):
        controller = self._controller = Controller(
            FaultyStore(self.store, self),
            "demo",
            monotonic=asyncio.get_running_loop().time,
            now_ms=self.now_ms,
            hooks=Hooks(
                notify=self.notices.append,
                open_store=lambda namespace: FaultyStore(self.store.in_namespace(namespace), self),
            ),
            rng=random.Random(1),
            check_interval_s=0.0,
        )
        checker = RecordChecker(controller, self._fetch, self.now_ms)
        self._tasks = [asyncio.create_task(controller.run()), asyncio.create_task(checker.run())]

    async def stop(self):
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        assert self._controller.fallbacks == 0, "an incremental decision has differed from the full one"

    async def _fetch(self, _lease, path):
        if self.log_end is None:
            raise ConnectionError
        if path.startswith("/v1/readers"):
            searched = [] if self.readers is None else list(range(50))
            return {"groups": self.readers or [], "offsetsPartitions": searched}
        served = await self.served(path.partition("=")[2])
        rows = [
            {"partition": number, "role": "leader", "leaderEpoch": state.leader_epoch, "logEndOffset": 0}
            for number, state in enumerate(served.partitions if served else ())
        ]
        for row in rows[-1:]:
            row["logEndOffset"] = self.log_end
        return {"partitions": rows}

    def _store_of(self, namespace):
        return self.store.in_namespace(namespace) if namespace else self.store

    async def declare(self, name, topic="apps.orders", namespace="", annotations=None, labels=None, **spec):
        reference = {"name": "demo", "namespace": "default"} if namespace else {"name": "demo"}
        spec |= {"clusterRef": reference, "topicName": topic}
        obj = new_object(TOPIC, name, spec, annotations=annotations, labels=labels)
        if namespace:
            obj["metadata"]["namespace"] = namespace
        await self._store_of(namespace).create(TOPIC, obj)
        await asyncio.sleep(2)

    async def create_as_client(self, config, partitions=1):
        obj = new_topic_object(
            "demo", "made", "apps.orders", partitions=partitions, replicas=1, config=config
        )
        await self.store.create(TOPIC, obj)
        await asyncio.sleep(2)

    async def patch(self, name, path, value, namespace=""):
        store = self._store_of(namespace)
        uid = (await store.get(TOPIC, name))["metadata"]["uid"]
        await store.patch_if(
            TOPIC, name, uid=uid, tests=[], operations=[{"op": "add", "path": path, "value": value}]
        )
        await asyncio.sleep(2)

    async def annotate(self, name, annotations, namespace=""):
        present = (await self._store_of(namespace).get(TOPIC, name))["metadata"].get("annotations", {})
        await self.patch(name, "/metadata/annotations", present | annotations, namespace)

    async def start_group_coordinator(self):
        """Renew the broker's Lease, after which the controller creates `__consumer_offsets`."""
        ((lease,), _) = await self.store.list(LEASE)
        for _ in range(3):
            renewal = {"op": "add", "path": "/spec/renewTime", "value": format_time(self.now_ms())}
            metadata = lease["metadata"]
            await self.store.patch_if(
                LEASE, metadata["name"], uid=metadata["uid"], tests=[], operations=[renewal]
            )
            await asyncio.sleep(2)
        assert await self.served("__consumer_offsets")

    async def delete(self, name, namespace=""):
        store = self._store_of(namespace)
        await store.delete_if(TOPIC, name, uid=(await store.get(TOPIC, name))["metadata"]["uid"])
        await asyncio.sleep(2)

    async def names(self, namespace=""):
        return [obj["metadata"]["name"] for obj in (await self._store_of(namespace).list(TOPIC))[0]]

    async def served(self, topic="apps.orders"):
        slices = map(PartitionSet.from_object, (await self.store.list(PARTITION_SET))[0])
        return next((part for part in slices if part.topic_name == topic and not part.deleting), None)

    async def served_id(self):
        served = await self.served()
        return served and served.topic_id

    async def conditions(self, name, namespace=""):
        """Return the true conditions of a Topic by type."""
        status = (await self._store_of(namespace).get(TOPIC, name))["status"]
        return {entry["type"]: entry for entry in status["conditions"] if entry["status"] == "True"}

    def reasons(self):
        return [notice.reason for notice in self.notices]


def play(scenario, **cluster_spec):
    async def run():
        bench = Bench()
        spec = {"replicas": 1, "authorization": {"type": "simple"}, "tenants": TENANTS, **cluster_spec}
        await bench.store.create(CLUSTER, new_object(CLUSTER, "demo", spec))
        lease = BrokerLease(
            0,
            "a",
            1,
            {},
            state=BrokerPhase.RUNNING,
            cluster="demo",
            format_version=FORMAT_VERSION,
            lease_duration_ms=10**9,
        )
        await bench.store.create(LEASE, lease.to_object())
        bench.start()
        await asyncio.sleep(2)
        try:
            await scenario(bench)
        finally:
            await bench.stop()
            await bench.store.close()

    run_with_virtual_threads(run())


def last_applied(labels=None, **spec):
    return {ANNOTATION_LAST_APPLIED: json.dumps({"metadata": {"labels": labels}, "spec": spec})}


# -- takeover --


@pytest.mark.parametrize("policy", ["Retain", "Delete"])
def test_a_declared_topic_takes_over_and_keeps_what_it_omits(policy):
    async def scenario(bench):
        await bench.create_as_client({"cleanup.policy": "compact"}, partitions=3)
        await bench.patch("made", "/spec/deletionPolicy", policy)
        before = await bench.served_id()
        await bench.declare("orders", config=FOREVER)
        served = await bench.served()
        assert (served.topic_id, len(served.partitions)) == (before, 3)
        assert served.config == FOREVER | {"cleanup.policy": "compact"}
        assert await bench.names() == ["orders"]
        assert "Ready" in await bench.conditions("orders")
        assert "TakenOver" in bench.reasons()

    play(scenario)


def test_a_manifest_with_the_label_is_not_taken_over():
    async def scenario(bench):
        labels = {LABEL_CREATED_BY: "kafka-admin"}
        await bench.declare("streams", labels=labels, annotations=last_applied(labels))
        await bench.declare("second", config=FOREVER)
        assert (await bench.store.get(TOPIC, "streams"))["metadata"]["labels"] == labels
        assert "Stalled" in await bench.conditions("second")

    play(scenario)


def test_a_tenant_takes_over_neither_a_foreign_prefix_nor_a_topic_in_git():
    async def scenario(bench):
        await bench.create_as_client({})
        await bench.declare("grab", namespace="trusted", config=HOUR)
        assert await bench.names() == ["made"]
        await bench.annotate("made", last_applied())
        await bench.declare("orders", namespace="apps", config=HOUR)
        assert await bench.names() == ["made"]
        assert (await bench.served()).config == {}

    play(scenario)


def test_an_apply_removes_the_label_and_reports_the_clients_retention():
    async def scenario(bench):
        async def labels():
            return (await bench.store.get(TOPIC, "made"))["metadata"]["labels"]

        await bench.create_as_client(HOUR)
        await bench.annotate("made", {"team": "shop"})
        assert LABEL_CREATED_BY in await labels()
        await bench.annotate("made", last_applied())
        assert LABEL_CREATED_BY not in await labels()
        assert bench.reasons().count("Declared") == 1
        assert (await bench.conditions("made"))["Ready"]["reason"] == "RetentionAdopted"
        await bench.annotate("made", last_applied(config=HOUR))
        assert "RetentionAdopted" not in await bench.conditions("made")
        # An admission policy that adds the label again must not start a loop.
        await bench.patch("made", "/metadata/labels", {LABEL_CREATED_BY: "kafka-admin"})
        assert LABEL_CREATED_BY in await labels()

    play(scenario)


@pytest.mark.parametrize(
    ("config", "is_reported"),
    [
        (HOUR, True),
        ({"retention.bytes": "1000000"}, True),
        ({"cleanup.policy": "compact"}, True),
        (FOREVER, False),
        ({"min.insync.replicas": "1", "segment.ms": "60000"}, False),
    ],
)
def test_an_adopted_setting_is_reported_if_it_deletes_earlier(config, is_reported):
    async def scenario(bench):
        await bench.declare("old", config=config)
        await bench.delete("old")
        await bench.declare("new")
        conditions = await bench.conditions("new")
        assert "Ready" in conditions
        assert ("RetentionAdopted" in conditions) == is_reported

    play(scenario)


# -- rename --

namespaces = pytest.mark.parametrize("namespace", ["", "apps"])


async def declare_old(bench, namespace="", annotations=ARGO_CD, labels=None):
    await bench.declare(
        "old",
        namespace=namespace,
        annotations=annotations,
        labels=labels,
        deletionPolicy="Delete",
        config=FOREVER,
    )
    return await bench.served_id()


async def assert_inherited(bench, topic_id, namespace=""):
    await asyncio.sleep(60)
    served = await bench.served()
    assert (served.topic_id, served.config) == (topic_id, FOREVER)
    assert await bench.names(namespace) == ["new"]
    assert (await bench.conditions("new", namespace)).keys() == {"Ready"}
    assert "HandedOver" in bench.reasons()


@namespaces
@pytest.mark.parametrize("annotations", [None, HELM, ARGO_CD])
def test_a_rename_that_applies_first_keeps_the_topic(namespace, annotations):
    async def scenario(bench):
        topic_id = await declare_old(bench, namespace, annotations)
        await bench.declare("new", namespace=namespace, annotations=annotations)
        await bench.delete("old", namespace)
        await assert_inherited(bench, topic_id, namespace)

    play(scenario)


@namespaces
@pytest.mark.parametrize(
    "labels",
    [{"kustomize.toolkit.fluxcd.io/name": "shop"}, {"app.kubernetes.io/instance": "shop"}],
    ids=["flux", "argo-cd-2"],
)
def test_a_rename_that_prunes_first_keeps_the_topic(namespace, labels):
    async def scenario(bench):
        topic_id = await declare_old(bench, namespace, None, labels)
        await bench.delete("old", namespace)
        await asyncio.sleep(24)
        assert "unless another Topic" in (await bench.conditions("old", namespace))["Reconciling"]["message"]
        await bench.declare("new", namespace=namespace)
        await assert_inherited(bench, topic_id, namespace)

    play(scenario)


@pytest.mark.parametrize(("config", "is_ready"), [(FOREVER, True), (HOUR, False)])
def test_argo_cd_can_prune_last_if_the_rename_changes_nothing(config, is_ready):
    async def scenario(bench):
        await declare_old(bench)
        await bench.declare("new", annotations=ARGO_CD, config=config)
        conditions = await bench.conditions("new")
        assert conditions.keys() == {"ResourceConflict", "Ready" if is_ready else "Stalled"}

    play(scenario)


@pytest.mark.parametrize("policy", ["Retain", "Delete"])
@pytest.mark.parametrize(("heir_namespace", "readers"), [("apps", ("billing",)), ("trusted", ())])
def test_a_rename_does_not_interrupt_the_shares_that_the_heir_declares(policy, heir_namespace, readers):
    async def scenario(bench):
        await bench.declare(
            "old",
            namespace="apps",
            annotations=ARGO_CD,
            deletionPolicy=policy,
            sharedWith=["audit", "billing"],
        )
        # Argo CD prunes in the foreground, so the old Topic outlasts the operator's finalizer.
        await bench.patch("old", "/metadata/finalizers/-", "foregroundDeletion", "apps")
        await bench.declare("new", namespace=heir_namespace, sharedWith=["billing"])
        await bench.delete("old", "apps")
        assert (await bench.served()).owner.shared_with == readers

    play(scenario)


@namespaces
def test_a_restart_neither_ends_nor_prolongs_the_wait(namespace):
    async def scenario(bench):
        topic_id = await declare_old(bench, namespace)
        await bench.delete("old", namespace)
        await asyncio.sleep(10)
        await bench.stop()
        bench.start()
        await asyncio.sleep(16)
        assert await bench.served_id() == topic_id
        await asyncio.sleep(3)
        assert await bench.served() is None
        assert await bench.names(namespace) == []

    play(scenario)


@namespaces
def test_an_heir_counts_although_the_operator_lists_it_after_the_deadline(namespace):
    async def scenario(bench):
        topic_id = await declare_old(bench, namespace)
        await bench.delete("old", namespace)
        await bench.stop()
        await bench.declare("new", namespace=namespace)
        bench.lists_fail = True
        bench.start()
        await asyncio.sleep(60)
        bench.lists_fail = False
        await assert_inherited(bench, topic_id, namespace)

    play(scenario)


@namespaces
@pytest.mark.parametrize("lists_fail", [False, True])
def test_a_stalled_watch_is_not_taken_for_the_absence_of_an_heir(namespace, lists_fail):
    async def scenario(bench):
        topic_id = await declare_old(bench, namespace)
        await bench.delete("old", namespace)
        bench.watches_stall, bench.lists_fail = True, lists_fail
        await bench.declare("new", namespace=namespace)
        await asyncio.sleep(60)
        bench.watches_stall = bench.lists_fail = False
        await assert_inherited(bench, topic_id, namespace)

    play(scenario)


def test_the_event_of_a_retained_topic_names_its_heir():
    async def scenario(bench):
        await bench.declare("old", deletionPolicy="Retain")
        await bench.declare("new")
        await bench.delete("old")
        (message,) = (notice.message for notice in bench.notices if notice.reason == "Retained")
        assert message.endswith("the Topic new adopts it")

    play(scenario)


@pytest.mark.parametrize(("old", "new"), [("", "apps"), ("apps", ""), ("apps", "trusted")])
def test_a_topic_in_another_namespace_is_no_heir(old, new):
    async def scenario(bench):
        topic_id = await declare_old(bench, old, None)
        await bench.declare("new", namespace=new)
        await bench.delete("old", old)
        assert await bench.served_id() != topic_id
        assert "HandedOver" not in bench.reasons()

    play(scenario)


def test_neither_a_deleted_topic_nor_one_of_another_name_is_an_heir():
    async def scenario(bench):
        await declare_old(bench, annotations=None)
        await bench.declare("other", topic="apps.other")
        await bench.declare("leaving")
        await bench.patch("leaving", "/metadata/finalizers", ["example.com/hold"])
        await bench.delete("leaving")
        await bench.delete("old")
        assert await bench.served() is None

    play(scenario)


def test_helm_does_not_wait():
    async def scenario(bench):
        await declare_old(bench, annotations=HELM, labels={"app.kubernetes.io/instance": "shop"})
        await bench.delete("old")
        assert await bench.served() is None

    play(scenario)


@pytest.mark.parametrize("is_copied", [False, True])
def test_delete_topics_neither_waits_nor_hands_over(is_copied):
    async def scenario(bench):
        topic_id = await declare_old(bench)
        await bench.declare("new")
        uid = "another" if is_copied else (await bench.store.get(TOPIC, "old"))["metadata"]["uid"]
        await bench.annotate("old", {ANNOTATION_DELETED_BY_CLIENT: uid})
        await bench.delete("old")
        assert (await bench.served_id() == topic_id) == is_copied

    play(scenario)


# -- a new topic under a deleted name --


async def delete_original(bench):
    await bench.declare("orders", deletionPolicy="Delete", partitions=3, config=FOREVER)
    topic_id = await bench.served_id()
    await bench.delete("orders")
    return topic_id


def test_a_new_topic_names_its_predecessor_until_the_purge():
    async def scenario(bench):
        await bench.declare("orders", deletionPolicy="Delete", deletionGracePeriod="1m")
        deleted_id = await bench.served_id()
        await bench.delete("orders")
        await bench.declare("orders", annotations=ARGO_CD)
        assert await bench.served_id() != deleted_id
        ready = (await bench.conditions("orders"))["Ready"]
        assert ready["reason"] == "PredecessorDeleted"
        assert str(deleted_id) in ready["message"]
        await asyncio.sleep(60)
        assert (await bench.conditions("orders")).keys() == {"Ready"}

    play(scenario)


@pytest.mark.parametrize("way", ["true", "id", "takeover"])
def test_an_undelete_replaces_a_topic_that_never_had_a_record(way):
    async def scenario(bench):
        original = await delete_original(bench)
        request = {ANNOTATION_UNDELETE: str(original) if way == "id" else "true"}
        if way == "takeover":
            await bench.create_as_client({})
            await bench.declare("orders", annotations=request)
        else:
            await bench.declare("orders")
            await bench.annotate("orders", request)
        await asyncio.sleep(30)
        served = await bench.served()
        assert (served.topic_id, len(served.partitions), served.config) == (original, 3, FOREVER)
        assert (await bench.conditions("orders")).keys() == {"Ready"}
        assert bench.reasons().count("Replaced") == 1

    play(scenario)


@pytest.mark.parametrize(("log_end", "condition"), [(1, "Stalled"), (None, "Reconciling")])
def test_an_undelete_leaves_a_topic_that_may_have_records(log_end, condition):
    async def scenario(bench):
        await delete_original(bench)
        await bench.declare("orders", partitions=2)
        new_id, bench.log_end = await bench.served_id(), log_end
        await bench.annotate("orders", {ANNOTATION_UNDELETE: "true"})
        await asyncio.sleep(30)
        assert await bench.served_id() == new_id
        conditions = await bench.conditions("orders")
        assert conditions[condition]["reason"] == conditions["Ready"]["reason"] == "NotUndeleted"

    play(scenario)


@pytest.mark.parametrize(
    ("readers", "condition", "text"),
    [(["billing"], "Stalled", "no members on it: 'billing'"), (None, "Reconciling", "is replaced once")],
)
def test_an_undelete_and_the_purge_wait_while_groups_may_read_the_new_topic(readers, condition, text):
    async def scenario(bench):
        await bench.start_group_coordinator()
        await bench.declare("orders", deletionPolicy="Delete", deletionGracePeriod="1m")
        original = await bench.served_id()
        await bench.delete("orders")
        await bench.declare("orders")
        new_id, bench.readers = await bench.served_id(), readers
        await bench.annotate("orders", {ANNOTATION_UNDELETE: "true"})
        await asyncio.sleep(120)
        assert await bench.served_id() == new_id
        assert text in (await bench.conditions("orders"))[condition]["message"]
        bench.readers = []
        await asyncio.sleep(30)
        assert await bench.served_id() == original
        assert (await bench.conditions("orders")).keys() == {"Ready"}

    play(scenario)


def test_a_tenant_does_not_learn_the_names_of_other_groups_that_delay_its_undelete():
    async def scenario(bench):
        await bench.start_group_coordinator()
        await bench.declare("orders", namespace="apps", deletionPolicy="Delete")
        await bench.delete("orders", namespace="apps")
        bench.readers = ["apps.billing", "secret"]
        await bench.declare("orders", namespace="apps")
        await bench.annotate("orders", {ANNOTATION_UNDELETE: "true"}, namespace="apps")
        await asyncio.sleep(30)
        message = (await bench.conditions("orders", namespace="apps"))["Stalled"]["message"]
        assert ("apps.billing" in message, "secret" in message) == (True, False)

    play(scenario)


def test_a_pending_retention_does_not_delay_the_replacement():
    async def scenario(bench):
        original = await delete_original(bench)
        await bench.declare("orders")
        await bench.patch("orders", "/spec/config", HOUR)
        assert (await bench.served()).pending_retention
        await bench.annotate("orders", {ANNOTATION_UNDELETE: "true"})
        await asyncio.sleep(30)
        served = await bench.served()
        assert (served.topic_id, served.config) == (original, FOREVER)
        assert "RetentionPending" in await bench.conditions("orders")
        slices = map(PartitionSet.from_object, (await bench.store.list(PARTITION_SET))[0])
        (replaced,) = (part for part in slices if part.deleting)
        assert replaced.default_factor is not None

    play(scenario, retentionGracePeriod="1h")


@pytest.mark.parametrize("way", ["true", "id"])
def test_an_undeleted_topic_gets_no_settings_of_the_topic_that_it_replaces(way):
    async def scenario(bench):
        original = await delete_original(bench)
        await bench.create_as_client(HOUR, partitions=6)
        request = {ANNOTATION_UNDELETE: str(original) if way == "id" else "true"}
        await bench.declare("orders", annotations=request)
        await asyncio.sleep(30)
        served = await bench.served()
        assert (served.topic_id, len(served.partitions), served.config) == (original, 3, FOREVER)
        assert await bench.names() == ["orders"]

    play(scenario)


def test_a_topic_that_cannot_be_replaced_is_adopted():
    async def scenario(bench):
        await delete_original(bench)
        await bench.create_as_client(HOUR)
        new_id, bench.log_end = await bench.served_id(), 1
        await bench.declare("orders", annotations={ANNOTATION_UNDELETE: "true"})
        await asyncio.sleep(30)
        served = await bench.served()
        assert (served.topic_id, served.config, await bench.names()) == (new_id, HOUR, ["orders"])
        assert (await bench.conditions("orders"))["Stalled"]["reason"] == "NotUndeleted"

    play(scenario)


def test_a_topic_that_took_over_a_successor_offers_the_undelete():
    async def scenario(bench):
        original = await delete_original(bench)
        await bench.create_as_client({})
        await bench.declare("orders", annotations=ARGO_CD)
        assert await bench.names() == ["orders"]
        assert (await bench.conditions("orders"))["Ready"]["reason"] == "PredecessorDeleted"
        await bench.annotate("orders", {ANNOTATION_UNDELETE: "true"})
        await asyncio.sleep(30)
        assert await bench.served_id() == original
        assert (await bench.conditions("orders")).keys() == {"Ready"}

    play(scenario)


def test_a_controller_that_runs_for_a_deleted_cluster_deletes_no_topic():
    async def scenario(bench):
        await bench.declare("old", deletionPolicy="Delete")
        uid = (await bench.store.get(CLUSTER, "demo"))["metadata"]["uid"]
        finalizer = {"op": "add", "path": "/metadata/finalizers", "value": ["strandline.io/cluster"]}
        await bench.store.patch_if(CLUSTER, "demo", uid=uid, tests=[], operations=[finalizer])
        await bench.store.delete_if(CLUSTER, "demo", uid=uid)
        await asyncio.sleep(2)
        await bench.delete("old")
        assert await bench.names() == []
        assert await bench.served() is not None

    play(scenario)
