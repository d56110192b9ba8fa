"""Runs decision traces, which are text files of commands and their expected output.

Each block of a trace has commands, a line `----`, the expected output and an empty line. Commands change a real in-memory
store as users and brokers would. `step` decides once and applies the result, and `settle` repeats that until no action is
left. Set REWRITE_TRACES=1 to write the actual output into the files, and then review the diff.
"""

import itertools
import json
from collections.abc import Callable
from dataclasses import replace
from typing import Any
from uuid import UUID

from tests.harness.operator.decider import Decider

from strandline_cluster.model import (
    ANNOTATION_USES_TRANSACTIONS,
    CLUSTER,
    CLUSTER_STATE,
    LEASE,
    PARTITION_SET,
    REBALANCE,
    TOPIC,
    TOPIC_FINALIZER,
    BrokerIdentity,
    BrokerLease,
    Cluster,
    ClusterState,
    PartitionSet,
    PartitionState,
    Rebalance,
    StorageReport,
    Topic,
    new_object,
    parse_partitions,
)
from strandline_cluster.partitions import transitions
from strandline_cluster.reports.reasons import POSITIVE
from strandline_cluster.stores.patches import annotate_state, patch_partitions
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import StoreError
from strandline_operator.controller.actions import Action, Create, Delete, Patch
from strandline_operator.controller.brokers.rebalances import MAX_MOVE_INTERVAL_MS, make_plan
from strandline_operator.controller.brokers.scaling import decide_scaling
from strandline_operator.controller.decisions import Decision, decide
from strandline_operator.controller.status.crd_gaps import CrdGaps
from strandline_operator.controller.status.topic_sizes import TopicBytes
from strandline_operator.controller.world import TopicInventory, World, group_sets, read_grace_period_ms

MAX_STEPS = 30


class Trace:
    """A store, with brokers and a clock that the trace controls."""

    def __init__(self) -> None:
        self.now_ms = 1_700_000_000_000
        uids = itertools.count(1)
        self.store = SqliteStore(":memory:", new_uid=lambda: f"uid-{next(uids)}", now_ms=lambda: self.now_ms)
        self.brokers: dict[int, BrokerIdentity] = {}
        self.last_seen: dict[int, BrokerIdentity] = {}
        self.storage: dict[int, StorageReport] = {}
        self.unopened = ""
        self.is_bucket_empty = False
        self.tiers: dict[UUID, TopicBytes] = {}
        self.room: dict[int, int] = {}
        self.awaited: set[int] = set()
        self.settled = True
        self.has_waited = False
        self.full_brokers: frozenset[int] = frozenset()
        self.returning = 0
        self.crd_gaps = CrdGaps()
        # The round in which each broker retired, and the brokers that have a process (None until that is first observed).
        self.retired: dict[int, int] = {}
        self.present: frozenset[int] | None = None
        self.output: list[str] = []
        # The state of the incremental decider, and the objects that it has received.
        self.inventory = TopicInventory()
        self.decider = Decider()
        self.known: dict[tuple[str, str], Any] = {}

    async def run(self, command: str) -> None:
        word, *arguments = command.split()
        options = dict(argument.split("=", 1) for argument in arguments if "=" in argument)
        names = [argument for argument in arguments if "=" not in argument]
        await getattr(self, f"do_{word.replace('-', '_')}")(names, options)

    # -- actions of users and brokers --

    async def do_cluster(self, _: list[str], options: dict[str, str]) -> None:
        spec: dict[str, Any] = {"replicas": int(options.pop("replicas", "1")), "retentionGracePeriod": "0s"}
        spec["flush"] = options.pop("flush", "Fsync")
        if options.pop("tiering", ""):
            spec["tiering"] = {"bucket": "b"}
            spec["bootstrap"] = {"fromBucket": "Never"}  # A trace has no restore pod.
        if "drained" in options:
            spec["drainedBrokers"] = [int(options.pop("drained"))]
        annotations = {"strandline.io/paused": options.pop("paused")} if "paused" in options else {}
        spec["config"] = options
        await self._put(CLUSTER, "demo", spec, annotations)

    async def do_broker(self, names: list[str], options: dict[str, str]) -> None:
        """Set a broker to running, draining, starting or stopped. Omitted attributes keep their values."""
        broker_id, state = int(names[0]), names[1]
        last = self.last_seen.get(broker_id, BrokerIdentity(broker_id, 1, "a"))
        identity = BrokerIdentity(
            broker_id,
            int(options.get("generation", last.generation)),
            options.get("incarnation", last.incarnation),
            options.get("rack", last.rack),
            state == "draining",
            options.get("node", last.node),
        )
        self.last_seen[broker_id] = identity
        self.brokers.pop(broker_id, None)
        if state in ("running", "draining"):
            self.brokers[broker_id] = identity

    async def do_lose_lease(self, names: list[str], _: dict[str, str]) -> None:
        """Delete the Lease of a broker that is down."""
        del self.last_seen[int(names[0])]

    async def do_retire(self, names: list[str], _: dict[str, str]) -> None:
        """Make brokers report in their Leases that they have retired in the round that is stored for them."""
        (obj,) = (await self.store.list(CLUSTER_STATE))[0]
        leaving = ClusterState.from_object(obj).leaving
        self.retired |= {int(name): leaving[int(name)].round for name in names}

    async def do_present(self, names: list[str], _: dict[str, str]) -> None:
        """Report which brokers have a process."""
        self.present = frozenset(map(int, names))

    async def do_rebalance(self, names: list[str], options: dict[str, str]) -> None:
        spec: dict[str, Any] = {"clusterRef": {"name": "demo"}, "mode": options.get("mode", "DryRun")}
        if "leaving" in options:
            spec["leavingBrokers"] = [int(number) for number in options["leaving"].split(",")]
        await self._put(REBALANCE, names[0], spec, {})

    async def do_copy(self, names: list[str], _: dict[str, str]) -> None:
        """Add every live replica to its ISR and run the controller, until the cluster is stable."""
        quietly = "quietly" in names
        for _step in range(100):
            changed = await self._step(quietly=quietly)
            objects, _version = await self.store.list(PARTITION_SET)
            for part in map(PartitionSet.from_object, objects):
                if part.deleting:
                    continue
                behind = {
                    number: [b for b in state.replicas if b in self.brokers]
                    for number, state in enumerate(part.partitions, part.first_partition)
                    if state.leader in self.brokers and not set(state.replicas) <= {*state.isr_ids}
                }
                for number, wanted in behind.items():
                    state = part.partition(number)
                    if set(wanted) != set(state.isr_ids):
                        changed = True
                        await self.do_isr([part.topic_name, ",".join(map(str, wanted)), str(number)], {})
            if not changed:
                return
        raise AssertionError("does not end")

    async def do_bucket(self, names: list[str], options: dict[str, str]) -> None:
        """Make brokers report the state of their bucket and disk: `bucket 0 1 bucket=Ready producers=refused`."""
        report = StorageReport.parse(json.dumps(options))
        self.storage |= {int(name): report for name in names}

    async def do_unopened(self, names: list[str], _: dict[str, str]) -> None:
        """Make leaders report the logs that they cannot open, or clear that report: `unopened orders:0-3,7`."""
        self.unopened = " ".join(names)

    async def do_bytes(self, names: list[str], options: dict[str, str]) -> None:
        """Make brokers report the sizes of a topic: `bytes orders size=5200 unprotected=200 stored=5000`."""
        (part,) = {
            s.topic_id
            for s in map(PartitionSet.from_object, (await self.store.list(PARTITION_SET))[0])
            if s.topic_name == names[0]
        }
        self.tiers[part] = TopicBytes(**{name: int(count) for name, count in options.items()})

    async def do_room(self, names: list[str], _: dict[str, str]) -> None:
        """Report the free bytes of a broker's volume: `room 0 5000`."""
        self.room[int(names[0])] = int(names[1])

    async def do_forget_bytes(self, _: list[str], __: dict[str, str]) -> None:
        """Forget the reported sizes, as a new controller would that has not queried them yet."""
        self.tiers = {}

    async def do_topic(self, names: list[str], options: dict[str, str]) -> None:
        spec: dict[str, Any] = {"clusterRef": {"name": "demo"}}
        spec["partitions"] = int(options.pop("partitions", "1"))
        spec["replicas"] = int(options.pop("replicas", "1"))
        for option, key in (
            ("policy", "deletionPolicy"),
            ("grace", "deletionGracePeriod"),
            ("name", "topicName"),
        ):
            if option in options:
                spec[key] = options.pop(option)
        annotations = {"strandline.io/undelete": "yes"} if "undelete" in names else {}
        if "undelete" in options:
            annotations["strandline.io/undelete"] = options.pop("undelete")
        if "paused" in options:
            annotations["strandline.io/paused"] = options.pop("paused")
        if "assignment" in options:
            annotations["strandline.io/replica-assignment"] = options.pop("assignment")
        spec["config"] = options
        await self._put(TOPIC, names[0], spec, annotations)

    async def do_raw_topic(self, names: list[str], options: dict[str, str]) -> None:
        spec = {key: json.loads(value) for key, value in options.items()}
        await self._put(TOPIC, names[0], {"clusterRef": {"name": "demo"}, **spec}, {})

    async def do_delete_topic(self, names: list[str], _: dict[str, str]) -> None:
        obj = await self.store.get(TOPIC, names[0])
        await self.store.delete_if(TOPIC, names[0], uid=obj["metadata"]["uid"])

    async def do_delete_cluster(self, _: list[str], __: dict[str, str]) -> None:
        obj = await self.store.get(CLUSTER, "demo")
        await self.store.delete_if(CLUSTER, "demo", uid=obj["metadata"]["uid"])

    async def do_broker_default(self, _: list[str], options: dict[str, str]) -> None:
        """Set dynamic configurations of all brokers, as a Kafka client does."""
        (obj,) = (await self.store.list(CLUSTER_STATE))[0]
        await self.store.patch_if(
            CLUSTER_STATE,
            obj["metadata"]["name"],
            uid=obj["metadata"]["uid"],
            tests=[],
            operations=[{"op": "replace", "path": "/spec/brokerConfigs", "value": {"default": options}}],
        )

    async def do_use_transactions(self, _: list[str], __: dict[str, str]) -> None:
        """Make a broker report that a producer has requested transactions."""
        await annotate_state(self.store, "demo", ANNOTATION_USES_TRANSACTIONS, "true")

    async def do_lose_slice(self, names: list[str], _: dict[str, str]) -> None:
        objects, _version = await self.store.list(PARTITION_SET)
        obj = objects[int(names[0])]
        await self.store.delete_if(PARTITION_SET, obj["metadata"]["name"], uid=obj["metadata"]["uid"])

    async def do_advance(self, names: list[str], _: dict[str, str]) -> None:
        self.now_ms += int(names[0].removesuffix("s")) * 1000

    async def do_unsettled(self, names: list[str], _: dict[str, str]) -> None:
        self.settled = False
        self.awaited = {int(name) for name in names}

    async def do_settled(self, _: list[str], __: dict[str, str]) -> None:
        self.settled = True
        self.awaited = set()

    async def do_gathered(self, _: list[str], __: dict[str, str]) -> None:
        """End the wait for missing brokers, after which partitions spread to new brokers."""
        self.has_waited = True

    async def do_full(self, names: list[str], _: dict[str, str]) -> None:
        """Mark the disks of these brokers as full, long enough after the last attempt to free space."""
        self.full_brokers = frozenset(map(int, names))

    async def do_returning(self, names: list[str], _: dict[str, str]) -> None:
        """Set how many leaderships may return to their preferred replicas per decision."""
        self.returning = int(names[0])

    async def do_isr(self, names: list[str], _: dict[str, str]) -> None:
        """Change the ISR as the leader does: `isr orders 0,1 0 2` sets it to 0,1 for partitions 0 and 2."""
        wanted = [int(broker_id) for broker_id in names[1].split(",")]

        def decide(part: PartitionSet, state: PartitionState) -> PartitionState:
            minimum = part.min_insync_replicas
            out = set(state.isr_ids) - set(wanted)
            state = transitions.shrink_isr(state, out_of_sync=out, min_isr=minimum)
            for broker_id in wanted:
                follower = transitions.FollowerProgress(
                    broker_id, self.brokers[broker_id].generation, state.leader_epoch, 1
                )
                if broker_id not in state.isr_ids:
                    state = transitions.grow_isr(
                        state, follower, live=self.brokers, high_watermark=1, epoch_start=1, min_isr=minimum
                    )
            return state

        await self._change(names[0], names[2:], decide)

    async def do_reassign(self, names: list[str], _: dict[str, str]) -> None:
        """Start a reassignment as a Kafka client does: `reassign orders 2,3 0 1`. `reassign orders cancel 0` cancels it."""

        def decide(_: PartitionSet, state: PartitionState) -> PartitionState:
            if names[1] == "cancel":
                return transitions.cancel_reassignment(state)
            return transitions.request_reassignment(state, [int(b) for b in names[1].split(",")])

        await self._change(names[0], names[2:], decide)

    async def _change(
        self,
        topic: str,
        numbers: list[str],
        decide: Callable[[PartitionSet, PartitionState], PartitionState],
    ) -> None:
        objects, _ = await self.store.list(PARTITION_SET)
        (part,) = (s for s in map(PartitionSet.from_object, objects) if s.topic_name == topic)
        chosen = [int(number) for number in numbers] or range(len(part.partitions))
        changed = {n: decide(part, part.partition(n)) for n in chosen}
        changed = {n: state for n, state in changed.items() if state != part.partition(n)}
        tests, operations = patch_partitions(part, changed)
        await self.store.patch_if(PARTITION_SET, part.name, uid=part.uid, tests=tests, operations=operations)

    async def _put(self, kind: str, name: str, spec: dict[str, Any], annotations: dict[str, str]) -> None:
        try:
            old = await self.store.get(kind, name)
        except StoreError:
            await self.store.create(kind, new_object(kind, name, spec, annotations=annotations))
            return
        await self.store.patch_if(
            kind,
            name,
            uid=old["metadata"]["uid"],
            tests=[],
            operations=[
                {"op": "add", "path": "/spec", "value": spec},
                *(
                    [{"op": "add", "path": "/metadata/annotations", "value": annotations}]
                    if annotations
                    else []
                ),
            ],
        )

    # -- decisions -----------------------------------------------------------------------------------------------------

    async def world(self) -> World:
        lists = {
            kind: (await self.store.list(kind))[0]
            for kind in (CLUSTER, TOPIC, PARTITION_SET, CLUSTER_STATE, REBALANCE)
        }
        sets = [PartitionSet.from_object(obj) for obj in lists[PARTITION_SET]]
        graces = {
            s.topic_id: read_grace_period_ms(o) for s, o in zip(sets, lists[PARTITION_SET], strict=True)
        }
        return World(
            cluster_name="demo",
            now_ms=self.now_ms,
            cluster=next((Cluster.from_object(obj) for obj in lists[CLUSTER]), None),
            topics=tuple(Topic.from_object(obj) for obj in lists[TOPIC]),
            sets=group_sets(sets, graces),
            state=next((ClusterState.from_object(obj) for obj in lists[CLUSTER_STATE]), None),
            live=tuple(self.brokers[broker_id] for broker_id in sorted(self.brokers)),
            known_brokers=len(self.brokers),
            is_bucket_empty=self.is_bucket_empty,
            settled=self.settled,
            gathered=self.has_waited or any(self._runs_all_brokers(obj) for obj in lists[CLUSTER]),
            alive=frozenset(self.brokers),
            leases={broker_id: self._lease(broker_id) for broker_id in self.last_seen},
            rebalances=tuple(Rebalance.from_object(obj) for obj in lists[REBALANCE]),
            present=self.present,
            awaited=frozenset(self.awaited - self.brokers.keys()),
            returning=self.returning,
            full_brokers=self.full_brokers,
            tiers=dict(self.tiers),
            room=dict(self.room),
            crd_gaps=self.crd_gaps,
            unopened=parse_partitions(self.unopened),
            storage={
                broker_id: self.storage[broker_id] for broker_id in self.brokers if broker_id in self.storage
            },
        )

    def _runs_all_brokers(self, cluster: dict[str, Any]) -> bool:
        return self.brokers.keys() >= set(range(cluster["spec"]["replicas"]))

    def _lease(self, broker_id: int) -> BrokerLease:
        known = self.last_seen[broker_id]
        return BrokerLease(
            broker_id,
            known.incarnation,
            known.generation,
            {},
            rack=known.rack,
            retired=self.retired.get(broker_id, 0),
            cluster="demo",
        )

    async def do_step(self, names: list[str], _: dict[str, str]) -> None:
        await self._step(quietly="quietly" in names)

    async def do_settle(self, names: list[str], _: dict[str, str]) -> None:
        for _step in range(MAX_STEPS):
            if not await self._step(quietly="quietly" in names):
                return
        raise AssertionError(f"not settled after {MAX_STEPS} steps")

    async def do_later(self, names: list[str], _: dict[str, str]) -> None:
        """Apply the actions that are deferred until the controller is idle."""
        decision = self._decide(await self.world())
        assert not decision.actions, "something else comes first"
        for action in decision.later:
            await self._apply(action)
            if "quietly" not in names:
                self.output += describe(action)

    def _decide(self, world: World) -> Decision:
        """Make a full decision, and check that the incremental decision equals it."""
        objects = {(TOPIC, topic.name): topic for topic in world.topics}
        graces = {}
        for sets in world.sets:
            for slice_ in sets.slices:
                objects[PARTITION_SET, slice_.name] = slice_
                graces[slice_.name] = sets.grace_period_ms
        for kind, name in objects.keys() | self.known.keys():
            new = objects.get((kind, name))
            if new == self.known.get((kind, name)):
                continue
            if kind == TOPIC:
                self.inventory.put_topic(name, new)
            else:
                self.inventory.put_slice(name, new, graces.get(name))
        self.known = objects
        kept = replace(
            world, topics=self.inventory.topics, sets=self.inventory.sets, shared_inventory=self.inventory
        )
        decision = decide(world)
        assert self.decider.decide(kept) == decision
        return decision

    async def _step(self, *, quietly: bool) -> bool:
        decision = self._decide(await self.world())
        if decision.purges_early:
            self.full_brokers = frozenset()
        actions = sorted(decision.actions, key=lambda action: action.priority)
        # As in the controller's loop, status updates are deferred while there are actions.
        for action in actions or [status.patch for status in decision.statuses]:
            await self._apply(action)
            if not quietly:
                self.output += describe(action)
        if not actions and not decision.statuses and decision.unplanned is not None:
            writes, _ = make_plan(await self.world(), decision.unplanned, decision.factors)
            if writes:
                await self._apply(writes[0].patch)
                if not quietly:
                    self.output += describe(writes[0].patch)
                return True
        if actions or decision.statuses:
            return True
        next_move_ms = decide_scaling(await self.world()).wake_at_ms
        if next_move_ms is None or next_move_ms > self.now_ms + MAX_MOVE_INTERVAL_MS:
            return False
        self.now_ms = next_move_ms
        return True

    async def _apply(self, action: Action) -> None:
        match action:
            case Create():
                await self.store.create(action.kind, action.object)
            case Patch(kind=kind) if kind == LEASE:
                # The broker is down, so this write is the only source of the value.
                self.retired[int(action.name.rpartition("-")[2])] = int(action.operations[0]["value"])
            case Patch():
                await self.store.patch_if(
                    action.kind,
                    action.name,
                    uid=action.uid,
                    tests=action.tests,
                    operations=action.operations,
                    subresource=action.subresource,
                )
            case Delete(kind=kind) if kind == LEASE:
                broker_id = int(action.name.rpartition("-")[2])
                del self.last_seen[broker_id]
            case Delete():
                await self.store.delete_if(action.kind, action.name, uid=action.uid, tests=action.tests)

    # -- queries --

    async def do_show(self, names: list[str], _: dict[str, str]) -> None:
        if "sets" in names:
            for obj in (await self.store.list(PARTITION_SET))[0]:
                part = PartitionSet.from_object(obj)
                hidden = " deleting" if part.deleting else ""
                self.output.append(
                    f"{part.topic_name} slice {part.slice_index}{hidden} {part.config}".replace("'", "")
                )
                if len(part.partitions) <= 12:
                    self.output += [
                        f"  {number}: {partition_text(state.to_object())}"
                        for number, state in enumerate(part.partitions, part.first_partition)
                    ]
                else:
                    self.output.append(f"  {len(part.partitions)} partitions")
        if "topics" in names:
            for obj in (await self.store.list(TOPIC))[0]:
                finalizer = " finalizer" if TOPIC_FINALIZER in obj["metadata"].get("finalizers", ()) else ""
                self.output.append(f"topic {obj['metadata']['name']}{finalizer}")
        if "purged" in names:
            for obj in (await self.store.list(CLUSTER_STATE))[0]:
                self.output.append(f"purged: {len(obj['spec']['purgedTopicIds'])}")
        if "leaving" in names:
            for obj in (await self.store.list(CLUSTER_STATE))[0]:
                leaving = {
                    b: "removing" if one.get("removing") else "emptied"
                    for b, one in obj["spec"].get("leaving", {}).items()
                }
                self.output.append(
                    f"leaving {leaving}, spread over {obj['spec'].get('spreadOver')}".replace("'", "")
                )
        if "rebalances" in names:
            for obj in (await self.store.list(REBALANCE))[0]:
                self.output += rebalance_text(obj)
        if "status" in names:
            for kind in (CLUSTER, TOPIC):
                for obj in (await self.store.list(kind))[0]:
                    self.output += status_text(obj)


def rebalance_text(obj: dict[str, Any]) -> list[str]:
    status = obj.get("status") or {}
    shown = {
        key: value
        for key, value in status.items()
        if key not in ("plan", "message", "startTime", "observedGeneration", "conditions")
    }
    head = f"Rebalance {obj['metadata']['name']} {obj['spec']['mode']} {shown}".replace("'", "")
    moves = [
        f"  {one['topic']}-{one['partition']}: {one['from']} to {one['to']}, {one.get('reason', '')}"
        for one in status.get("plan", ())
    ]
    true = [one["type"] for one in status.get("conditions", ()) if one["status"] == "True"]
    return [head, f"  {', '.join(true)}: {status.get('message', '')}", *moves]


def describe(action: Action) -> list[str]:
    lines: list[str] = []
    match action:
        case Create(kind=kind, object=obj) if kind == PARTITION_SET:
            spec = obj["spec"]
            count = len(spec["partitions"])
            lines.append(
                f"create {spec['topicName']} slice {spec['slice']}, {count} partitions, {spec['config']}".replace(
                    "'", ""
                )
            )
            if count <= 12:
                lines += [
                    f"  {n}: {partition_text(state)}"
                    for n, state in enumerate(spec["partitions"], 100 * spec["slice"])
                ]
        case Create():
            lines.append(f"create {action.kind}")
        case Patch(subresource="status"):
            lines.append(f"status of {action.kind} {action.name}")
        case Patch():
            name = (
                action.name
                if action.kind == TOPIC
                else action.name.rpartition("-")[0].rpartition("-")[0] or action.name
            )
            lines.append(f"patch {action.kind} {name}")
            for operation in action.operations:
                lines += operation_text(operation)
        case Delete():
            lines.append(f"delete {action.kind}")
    lines += [f"  ! {notice.reason}: {notice.message}" for notice in action.notices]
    return lines


def operation_text(operation: dict[str, Any]) -> list[str]:
    path: str = operation["path"]
    if operation["op"] == "remove":
        return [f"  {path}: removed"]
    value = operation["value"]
    if path == "/spec/topicEpoch":
        return []
    if path.startswith("/spec/partitions/"):
        return [f"  {path.rpartition('/')[2]}: {partition_text(value)}"]
    if path == "/spec/purgedTopicIds":
        return [f"  {path}: {len(value)} ids"]
    return [f"  {path}: {value}".replace("'", "")]


def partition_text(state: dict[str, Any]) -> str:
    def refs(entries: list[dict[str, int]]) -> str:
        return ",".join(
            f"{entry['broker']}" + (f"/{entry['generation']}" if entry["generation"] != 1 else "")
            for entry in entries
        )

    text = f"replicas {','.join(map(str, state['replicas']))} leader {state['leader']}"
    if state["leaderIncarnation"]:
        text += f"@{state['leaderIncarnation']}"
    text += f" epoch {state['leaderEpoch']} isr {refs(state['isr'])}"
    text += f" elr {refs(state['elr'])}" if state["elr"] else ""
    for key in ("adding", "removing", "target"):
        if state.get(key):
            text += f" {key} {','.join(map(str, state[key]))}"
    return text + (" recovering" if state.get("recovering") else "")


def status_text(obj: dict[str, Any]) -> list[str]:
    status = obj.get("status", {})
    shown = {
        key: value
        for key, value in status.items()
        if key not in ("conditions", "selector", "topicId", "topicName", "clusterId")
    }
    lines = [
        f"{obj['kind']} {obj['metadata']['name']} "
        + " ".join(f"{key}={value}" for key, value in shown.items())
    ]
    shown_conditions = (
        c for c in status.get("conditions", ()) if c["type"] in ("Ready", *POSITIVE) or c["status"] == "True"
    )
    lines += [f"  {c['type']}={c['status']} {c['reason']}: {c['message']}" for c in shown_conditions]
    return lines
