"""Loses a restored cluster again at every step of its restore and first start, and restores what is left.

Only the bucket survives a loss, so each state of the bucket between two writes is one step. A seed delays the writes,
which changes their order. The next restore must keep every Deny rule, add no Allow rule, stall without
authorization, and still name the users that need a password.
"""

import asyncio
import contextlib
import random
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path
from uuid import UUID

from tests.harness.brokers.in_process import eventually, leads
from tests.harness.brokers.raw_client import PRODUCE_V, batch, produce, row
from tests.harness.mutation.patching import Patch
from tests.harness.restore.bootstrapping import site
from tests.virtual import store as cluster_store
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_backup.restore import procedure, source
from strandline_backup.restore.cluster_reader import read_cluster
from strandline_backup.restore.liveness import SourceWatch
from strandline_backup.restore.runner import Attempt, Platform
from strandline_broker.backup import cluster_recorder
from strandline_cluster.access.acl import AclRule
from strandline_cluster.access.user_credentials import UserEntry, change_credentials, client_key
from strandline_cluster.bucket.restore_status import ANNOTATION_RESTORE, RestorePhase, RestoreStatus
from strandline_cluster.model import (
    ACCESS_RULES,
    CLUSTER,
    CLUSTER_STATE,
    CREATED_BY_KAFKA_ADMIN,
    AccessRules,
    Cluster,
    ClusterState,
    new_object,
)
from strandline_operator.controller.bucket.flush import request_flush
from strandline_protocol.apis import ApiKey
from strandline_tiered.reading.cluster_catalog import register_restore

AUTHORIZATION = {"type": "simple", "superUsers": ["ANONYMOUS"]}
RULES = [
    {
        "principal": principal,
        "permission": permission,
        "operation": "Read",
        "resourceType": "Topic",
        "resourceName": "t",
    }
    for principal, permission in (("User:*", "Allow"), ("User:intern", "Deny"))
]
_DIRECTORY = Path("/second-loss")
_THIRD_ID = UUID(int=3)


@dataclass
class Result:
    """The contradictions, and how often each cluster was the source of the next restore."""

    findings: list[str] = field(default_factory=list)
    sources: Counter[str] = field(default_factory=Counter)


class _SlowBucket(MemoryStore):
    """Delays each write, and keeps every state of the bucket in `steps`. Brokers' cluster records land last."""

    def __init__(self, objects: dict[str, bytes], rng: random.Random) -> None:
        super().__init__()
        self.objects, self.steps, self._rng = dict(objects), [], rng

    @contextlib.asynccontextmanager
    async def _step(self, key: str) -> AsyncIterator[None]:
        await asyncio.sleep(self._rng.uniform(0, 3 if key.endswith(".cluster") else 0.2))
        yield
        if not self.steps or self.steps[-1] != self.objects:
            self.steps.append(dict(self.objects))

    async def put(self, key, content, **options):
        async with self._step(key):
            await super().put(key, content, **options)

    async def copy(self, source, key):
        async with self._step(key):
            await super().copy(source, key)

    async def delete(self, keys):
        async with self._step(""):
            await super().delete(keys)


def lose_again(seed: int, *, is_copy: bool) -> Result:
    """Run one schedule. With `is_copy`, the second cluster is restored from another bucket, which the third cannot read."""
    result = Result()
    run_on_virtual_time(_schedule(random.Random(seed), is_copy, result))
    return result


async def _schedule(rng: random.Random, is_copy: bool, result: Result) -> None:
    original = MemoryStore()
    first_id = await _run_first_cluster(original)
    bucket = _SlowBucket({} if is_copy else original.objects, rng)
    bootstrap = {"fromBucket": "Required"} | ({"source": {"prefix": "production"}} if is_copy else {})
    async with site(
        _DIRECTORY, bucket, source=original, bootstrap=bootstrap, authorization=AUTHORIZATION
    ) as second:
        await second.reaches("Completed")
        await second.start_broker()
        # A user without a password must outlast the period for which vanished objects stay in the record.
        await asyncio.sleep(cluster_recorder.ABSENCE_S + 10)
        second_id = str(second.cluster_id)
    names = {str(first_id): "first", second_id: "second"}
    for number, objects in enumerate(bucket.steps):
        status, problems = await _restore_third_cluster(objects)
        origin = names.get(status.get("sourceClusterId"), "none")
        has_served = any(key.startswith(second_id) and key.endswith(".claim") for key in objects)
        if origin != "second" and (has_served or origin != ("none" if is_copy else "first")):
            problems.append(f"wrong source: {origin}")
        result.sources[origin] += 1
        result.findings += (f"{problem} (step {number})" for problem in problems)


async def _run_first_cluster(bucket: MemoryStore) -> UUID:
    async with site(
        _DIRECTORY, bucket, bootstrap={"fromBucket": "Never"}, authorization=AUTHORIZATION
    ) as first:
        await first.made.create_topic("t")
        broker = await first.start_broker()
        await leads(broker, "t")
        rules = AccessRules("test", CREATED_BY_KAFKA_ADMIN, tuple(map(AclRule.from_object, RULES)))
        await first.store.create(ACCESS_RULES, rules.to_object())
        await change_credentials(
            first.store, "test", lambda _: {client_key("bob"): UserEntry("bob", {"key": "x"})}
        )
        client = await first.made.connect(broker)
        await eventually(
            lambda: client.ask(ApiKey.PRODUCE, PRODUCE_V, produce("t", {0: batch(b"secret")})),
            lambda response: row(response).error_code == 0,
        )
        assert (await request_flush(first.store, "test", "before the first loss")).is_complete
        return first.cluster_id


async def _restore_third_cluster(objects: dict[str, bytes]) -> tuple[dict, list[str]]:
    """Restore without authorization and then with it. Return the status of the second restore, and the contradictions."""
    problems = []
    status, _, _ = await _attempt(objects, {})
    if status["phase"] == RestorePhase.COMPLETED:
        problems.append("more access: the records are served without authorization")
    status, rules, ends = await _attempt(objects, {"authorization": AUTHORIZATION})
    if status["phase"] == RestorePhase.SKIPPED:
        return status, problems
    if status["phase"] != RestorePhase.COMPLETED:
        return status, [*problems, f"not restored: {status['message']}"]
    allow, deny = map(AclRule.from_object, RULES)
    checks = (
        (deny in rules, "fewer Deny rules"),
        (rules <= {allow, deny}, "more access: a new rule"),
        (allow in rules, "an Allow rule is lost"),
        (status.get("usersWithoutPassword") == ["bob"], "a user is forgotten"),
        (ends == [1], "a record is lost"),
    )
    return status, problems + [problem for holds, problem in checks if not holds]


async def _attempt(objects: dict[str, bytes], spec: dict) -> tuple[dict, set[AclRule], list[int]]:
    """Run the restore pod's first attempt on a copy of the bucket. Return its status, the ACLs and the topic's ends."""
    loop, bucket = asyncio.get_running_loop(), MemoryStore()
    bucket.objects = dict(objects)
    now_ms = 2_000_000_000_000
    store = cluster_store.MemoryStore(
        cluster_store.StoreServer(random.Random(0), now_ms=lambda: now_ms, time=loop.time)
    )
    spec = {"replicas": 1, "bootstrap": {"fromBucket": "IfPresent"}, **spec}
    cluster = Cluster.from_object(await store.create(CLUSTER, new_object(CLUSTER, "test", spec)))
    state = ClusterState(cluster="test", cluster_id=str(_THIRD_ID)).to_object()
    state["metadata"]["annotations"] = {ANNOTATION_RESTORE: RestoreStatus.of(RestorePhase.PENDING).text}
    state = ClusterState.from_object(await store.create(CLUSTER_STATE, state))
    platform = Platform(store, bucket, contextlib.nullcontext, lambda: now_ms)
    await Attempt(platform, cluster, state, SourceWatch()).run()
    status = ClusterState.from_object(await store.get(CLUSTER_STATE, state.name)).restore.fields
    rules = {
        rule for obj in (await store.list(ACCESS_RULES))[0] for rule in AccessRules.from_object(obj).rules
    }
    topics = [topic for topic in await read_cluster(bucket, _THIRD_ID) if topic.keys.topic == "t"]
    await store.close()
    return (
        status,
        rules,
        [partition.manifest.end_offset for topic in topics for partition in topic.partitions],
    )


async def _register_without_access_state(bucket, record, attempt):
    if record.contents is None:
        await register_restore(bucket, record, attempt)


NO_ACCESS_STATE: Patch = (procedure, "register_restore", _register_without_access_state)
"""The restore records no access state, as in earlier releases."""
NO_LINEAGE: Patch = (source, "access_origin", lambda cluster, clusters: cluster)
"""A record without contents counts as a cluster without ACLs."""
NO_WAITING_USERS: Patch = (cluster_recorder, "_users_without_password", lambda record: set())
"""Brokers record only the users that have a password."""
