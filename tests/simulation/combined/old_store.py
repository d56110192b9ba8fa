"""The cluster store is restored from a backup, or lost (docs/design/cluster.md#an-older-copy-never-overwrites-a-newer-one).

After the backup, a topic is created, a setting is changed and an ACL is revoked. None of that may be undone. After the
restore, an administrator syncs Git and sets the annotations that the status names. Faults and clients continue meanwhile,
but the other features' changes to the store wait until the recovery is complete.
"""

import asyncio
import random
import re
from typing import TYPE_CHECKING, Any, NamedTuple

import orjson
from tests.simulation.combined.feature import FIRST_STEP_S, Action, Draft, LastingFeature
from tests.simulation.combined.git import Git
from tests.simulation.combined.tiering import QUIET_TOPIC
from tests.simulation.excuses import Excuse
from tests.simulation.schedule import BROKERS, Step
from tests.virtual.store import MemoryStore
from tests.virtual.store_server import Snapshot

from strandline_broker.seams.randomness import new_uuid
from strandline_cluster.bucket.bucket_conflict import conflict_of
from strandline_cluster.lifecycle.recovery import is_store_older, recovery_of
from strandline_cluster.model import ANNOTATION_ACCEPT, CLUSTER, TOPIC, RecoveryPhase
from strandline_cluster.stores.patches import swap_annotation

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.simulation.combined.checks import Finding
    from tests.simulation.node import Node
    from tests.virtual.store_server import StoreServer

RULE = "old state applied"
METHODS = ("etcd", "etcd-bump", "recreate", "lose")
"""An etcd snapshot without and with a revision bump, objects with new UIDs as from Velero, and only the manifests."""
_NEW_TOPIC, _NEW_SETTING, _REVOKED_PRINCIPAL = "n", ("max.message.bytes", "999999"), "User:revoked"
_ACTION = re.compile(r"(strandline\.io/(?:accept|recover-from))=([\w,/-]*\w)")
_POLL_S = 0.25
_ACTION_DELAY_S = 2.0


class Backup(NamedTuple):
    """The objects of all namespaces, the brokers that the StatefulSet had, and the stamps in their Leases."""

    snapshots: dict[StoreServer, Snapshot]
    broker_count: int
    stamps: dict[int, int]


class OldStore(LastingFeature):
    """Rolls the store back once, and sometimes again during the recovery."""

    counts = ("stores restored", "stores restored again", "recoveries completed", "status actions taken")

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw the method, what happens to the processes, and when Git is synced."""
        if "store" not in draft.rollbacks:
            return
        details = {
            "age": round(rng.uniform(3, 8), 3),
            "method": rng.choice(METHODS),
            "brokers": rng.choice(("run", "run", "kill", "stop")),
            "delays": [rng.choice((0, 0, round(rng.uniform(0, 5), 3))) for _ in range(draft.machines)],
            "restart_controller": rng.random() < 0.5,
            "sync_after": rng.choice((0, round(rng.uniform(0, 8), 3))),
            "again_in": rng.choice(("Gathering", "Writing", "Held")) if rng.random() < 0.3 else "",
        }
        draft.steps.append(Step(round(rng.uniform(FIRST_STEP_S, 14), 3), "restore-store", details))

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"restore-store": self.lasting(self._roll_back)}

    async def _roll_back(self, details: dict[str, Any]) -> None:
        cluster = self.world.cluster
        backup = await self._back_up_and_change()
        await asyncio.sleep(details["age"])
        while not self._is_detectable(backup):
            await asyncio.sleep(_POLL_S)
        cluster.accepts_changes.clear()
        witnesses = {node: node.broker._volume.identity.volume_id for node in self._witnesses(backup)}
        topic_id = next(iter(witnesses)).broker.view.topics[_NEW_TOPIC].topic_id
        if details["brokers"] == "stop":
            await asyncio.gather(*(node.stop() for node in cluster.nodes))
        if details["brokers"] != "run":
            for node, delay_s in zip(cluster.nodes, details["delays"], strict=True):
                node.kill()
                cluster.loop.call_later(delay_s, node.start, context=cluster.context)
        # A broker whose disk fails or hangs writes a bucket stamp without saving its view
        # (docs/design/tiering.md#a-newer-bucket).
        # If all brokers then stop, the write-back lacks that stamp.
        may_lack_stamp = details["brokers"] != "run" and bool(self.journal.causes.impaired_disks)
        repositories = [Git(server) for server in backup.snapshots]
        self._restore(backup, repositories, details, "stores restored")
        async with asyncio.TaskGroup() as tasks:
            watch = tasks.create_task(self._watch(witnesses))
            suspension = tasks.create_task(self._follow_restored_suspension())
            administrator = tasks.create_task(self._administer(repositories, details["sync_after"]))
            if details["again_in"] and await self._reaches(details["again_in"], administrator):
                self._restore(backup, repositories, details, "stores restored again")
            await administrator
            watch.cancel()
            suspension.cancel()
        if may_lack_stamp:
            await self._accept_newer_bucket()
        if [
            part.topic_id
            for part in cluster.partition_sets()
            if part.topic_name == _NEW_TOPIC and not part.deleting
        ] != [topic_id]:
            self.journal.violation(RULE, f"topic {_NEW_TOPIC} has not come back with its id")
        self.journal.count("recoveries completed")
        self.journal.event("-- recovered")
        cluster.accepts_changes.set()
        self.world.grant_read([])

    async def _back_up_and_change(self) -> Backup:
        cluster = self.world.cluster
        self.world.grant_read([_REVOKED_PRINCIPAL])
        backup = Backup(
            {server: server.snapshot() for server in (cluster.server, *cluster.namespaces.values())},
            sum(node.in_use for node in cluster.nodes),
            {broker_id: lease.stamp for broker_id, lease in cluster.leases().items()},
        )
        self.world.grant_read([])
        uid = cluster.server.get(TOPIC, QUIET_TOPIC.name)["metadata"]["uid"]
        operation = {"op": "add", "path": f"/spec/config/{_NEW_SETTING[0]}", "value": _NEW_SETTING[1]}
        cluster.server.patch_if(TOPIC, QUIET_TOPIC.name, uid, [], [operation], None)
        config = {"min.insync.replicas": "2", "remote.storage.enable": "false"}
        await cluster.create_topic(_NEW_TOPIC, 1, BROKERS, config)
        return backup

    def _witnesses(self, backup: Backup) -> list[Node]:
        """Return the running brokers that have saved the changes, and whose stamps show the backup's age after a crash."""
        leases = self.world.cluster.leases()
        return [
            node
            for node in self.world.cluster.nodes[:BROKERS]
            if node.ready
            and leases[node.id].stamp > backup.stamps.get(node.id, 0) + 1
            and node.broker.replica_manager._persisted_version == node.broker.view.version
            and not any(_undone_changes(node))
        ]

    def _is_detectable(self, backup: Backup) -> bool:
        """Whether a witness survives a wiped volume, and no suspension will keep the brokers from starting."""
        cluster = self.world.cluster
        is_suspended = cluster.suspension.phase or cluster.server.get(CLUSTER, cluster.name)["spec"].get(
            "suspended"
        )
        return len(self._witnesses(backup)) > 1 and not is_suspended

    def _restore(self, backup: Backup, repositories: list[Git], details: dict[str, Any], count: str) -> None:
        cluster, method = self.world.cluster, details["method"]
        self.journal.rolled_back.add("store")
        self.journal.causes.is_store_recovering = True
        self.journal.count(count)
        self.journal.event(f"-- {count}: {method}")
        for part in cluster.partition_sets():
            self.world.topic_name(part.topic_id)  # remembers the names that the store is about to lose
        for server, snapshot in backup.snapshots.items():
            if method == "recreate":
                server.restore(_recreated(snapshot, random.Random(count)))
            else:
                server.restore(Snapshot(1, {}) if method == "lose" else snapshot, bump=method == "etcd-bump")
        if method == "lose":
            for git in repositories:
                git.sync()
        else:
            for node in cluster.nodes[backup.broker_count :]:  # the StatefulSet is restored too
                node.in_use = False
                node.kill()
        for host in cluster.controllers:
            if host.process is not None and (details["restart_controller"] or method in ("recreate", "lose")):
                host.kill()
                host.start()

    async def _reaches(self, phase: str, administrator: asyncio.Task[None]) -> bool:
        """Wait for a phase of the recovery. Return False if the recovery ends first."""
        cluster, written = self.world.cluster, asyncio.Event()
        cluster.server.wakers[lambda _: written.set()] = None
        while recovery_of(cluster._state()).phase != phase and not administrator.done():
            written.clear()
            await written.wait()
        return not administrator.done()

    async def _follow_restored_suspension(self) -> None:
        """Stop and start the brokers as Kubernetes would, if the backup was taken during a suspension."""
        cluster = self.world.cluster
        while True:
            while not cluster.is_stopped:
                await asyncio.sleep(_POLL_S)
            # A recovery may interrupt the suspension during a stop, and start brokers that must then stop again.
            while cluster.is_stopped:
                await asyncio.gather(*(node.stop() for node in cluster.nodes))
                await asyncio.sleep(_POLL_S)
            for node in cluster.nodes:
                node.start()

    async def _watch(self, witnesses: dict[Node, str]) -> None:
        while True:
            for node, volume_id in witnesses.items():
                if node.ready and node.broker._volume.identity.volume_id == volume_id:
                    for text in _undone_changes(node):
                        self.journal.violation(RULE, f"{node.host}: {text}")
                        return
            await asyncio.sleep(_POLL_S)

    async def _administer(self, repositories: list[Git], sync_after_s: float) -> None:
        """Sync Git, and follow the status until the recovery is complete. Missing brokers are awaited."""
        cluster = self.world.cluster
        await asyncio.sleep(sync_after_s)
        named_since: dict[tuple[str, str], float] = {}
        while True:
            is_synced = all([git.sync() for git in repositories])  # noqa: C419 # every namespace is synced
            state = cluster._state()
            recovery = recovery_of(state)
            if (
                is_synced
                and not cluster.suspension.phase
                and recovery.era
                and recovery.phase is RecoveryPhase.DONE
                and not is_store_older(state, cluster.leases())
            ):
                return
            for condition in self._conditions():
                match = _ACTION.search(condition["message"])
                if match is None or condition["type"] not in ("RecoveryHeld", "HistoriesDiverged"):
                    continue
                now, action = cluster.loop.time(), (match[1], match[2])
                if now - named_since.setdefault(action, now) >= _ACTION_DELAY_S:
                    del named_since[action]
                    self.journal.count("status actions taken")
                    self.journal.event(f"-- follows {condition['type']}: {condition['message']}")
                    obj = cluster.server.get(CLUSTER, cluster.name)
                    await swap_annotation(MemoryStore(cluster.server), CLUSTER, obj, *action)
            await asyncio.sleep(2 * _POLL_S)

    async def _accept_newer_bucket(self) -> None:
        """Accept a takeover if the brokers have found the bucket newer, and wait for its end."""
        cluster = self.world.cluster
        while incident := conflict_of(cluster._state()).incident:
            self.journal.excuse(Excuse.UNSAVED_BUCKET_STAMP)
            self.journal.event(f"-- accepts {incident}")
            obj = cluster.server.get(CLUSTER, cluster.name)
            await swap_annotation(MemoryStore(cluster.server), CLUSTER, obj, ANNOTATION_ACCEPT, incident)
            await asyncio.sleep(_ACTION_DELAY_S)

    def _conditions(self) -> list[dict[str, str]]:
        cluster = self.world.cluster
        return cluster.server.get(CLUSTER, cluster.name).get("status", {}).get("conditions", [])

    def pending(self) -> Iterator[Finding]:
        """The recovery must end, and every broker must have the changes from after the backup."""
        yield from super().pending()
        if "store" not in self.journal.rolled_back:
            return
        for condition in self._conditions():
            if condition["type"] == "Ready" and condition["status"] != "True":
                yield "stuck", f"{condition['reason']}: {condition['message']}"
        for node in self.world.cluster.nodes:
            if node.ready:
                yield from ((RULE, f"{node.host}: {text}") for text in _undone_changes(node))


def _undone_changes(node: Node) -> Iterator[str]:
    """Describe the changes from after the backup that a broker's view lacks."""
    view = node.broker.view
    if _NEW_TOPIC not in view.topics:
        yield f"topic {_NEW_TOPIC} is missing"
    if (
        QUIET_TOPIC.name not in view.topics
        or _NEW_SETTING not in view.topics[QUIET_TOPIC.name].config.items()
    ):
        yield f"topic {QUIET_TOPIC.name} lacks its new setting"
    if any(rule.principal == _REVOKED_PRINCIPAL for part in view.access_rules() or () for rule in part.rules):
        yield "a revoked ACL applies"


def _recreated(snapshot: Snapshot, rng: random.Random) -> Snapshot:
    """Return the objects with new UIDs, and without owners and status. Velero skips objects that are being deleted."""
    objects: dict[str, dict[str, bytes]] = {}
    for kind, bodies in snapshot.objects.items():
        for name, body in bodies.items():
            obj = orjson.loads(body)
            obj.pop("status", None)
            obj["metadata"].pop("ownerReferences", None)
            obj["metadata"] |= {"uid": str(new_uuid(rng)), "resourceVersion": "1"}
            if "deletionTimestamp" not in obj["metadata"]:
                objects.setdefault(kind, {})[name] = orjson.dumps(obj)
    return Snapshot(1, objects)
