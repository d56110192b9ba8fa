"""Grants and revokes ACLs during a schedule. A Cluster that is restored at the end must have exactly these ACLs."""

import asyncio
import random
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tests.harness.brokers.in_process import until
from tests.harness.restore.bootstrapping import site
from tests.simulation.combined.feature import FIRST_STEP_S, LAST_STEP_S, Action, Draft, Feature, World
from tests.simulation.combined.shares import GROUP, WORKERS
from tests.simulation.schedule import Step
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.net.connection import Connection
from strandline_broker.net.server import Server
from strandline_cluster.access.acl import AclRule
from strandline_cluster.model import ACCESS_RULES, CREATED_BY_KAFKA_ADMIN, AccessRules
from strandline_cluster.stores.store import NotFound
from strandline_tiered.formats.cluster_record import decode_record
from strandline_tiered.formats.keys import parse_record_key

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch
    from tests.simulation.combined.checks import Finding

RULE = "restored ACLs differ"
_USERS = 4
_AUTHORIZATION = {"type": "simple", "superUsers": ["ANONYMOUS"]}
_WORKER = "User:worker"


def _read_rule(principal: str, kind: str, name: str, permission: str = "Allow") -> AclRule:
    fields = {"resourceType": kind, "resourceName": name, "permission": permission}
    return AclRule.from_object({"principal": principal, "operation": "Read", **fields})


class Access(Feature):
    """Changes the AccessRules of Kafka clients. Only the share workers are subject to them."""

    counts = ("ACLs revoked", "ACLs restored", "share requests denied")

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._rules: list[dict[str, str]] = []
        self._objects: dict[str, bytes] = {}
        self._users: list[int] = []
        self._readers: list[str] = []
        world.grant_read = self._grant_read
        self._denials: list[tuple[str, str]] = []

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Replace the set of allowed users a few times. Sometimes enable authorization, and deny the workers access."""
        for _ in range(rng.randint(2, 4)):
            draft.add_step(rng, "set-acls", {"users": rng.sample(range(_USERS), rng.randrange(_USERS))})
        if rng.random() < 0.4:
            draft.steps.append(Step(1.1, "enable-authorization", {}))
            # The first denial precedes most faults, which would keep the workers from noticing it.
            for at in (FIRST_STEP_S, round(rng.uniform(FIRST_STEP_S, LAST_STEP_S), 3)):
                kind, name = rng.choice((("Group", GROUP), *(("Topic", one.name) for one in draft.topics)))
                details = {"type": kind, "name": name, "lasts": round(rng.uniform(2, 5), 3)}
                draft.steps.append(Step(at, "deny-workers", details))

    def patches(self) -> list[Patch]:
        """Give each connection the principal of its host, because simulated clients do not authenticate."""
        serve = Server._serve

        def serve_authenticated(server: Server, listener: Any, connection: Connection) -> None:
            connection.principal = self.world.principals.get(connection.peer[0], connection.principal)
            serve(server, listener, connection)

        return [(Server, "_serve", serve_authenticated)]

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"set-acls": self._set_acls, "enable-authorization": self._enable, "deny-workers": self._deny}

    async def _enable(self, _: dict[str, Any]) -> None:
        self.world.principals |= {f"{GROUP}-{number}": _WORKER for number in range(WORKERS)}
        self._write_rules()
        await self.world.cluster.set_spec("authorization", _AUTHORIZATION)

    async def _deny(self, details: dict[str, Any]) -> None:
        denial = details["type"], details["name"]
        self._denials.append(denial)
        self._write_rules()
        try:
            await asyncio.sleep(details["lasts"])
        finally:
            self._denials.remove(denial)
            self._write_rules()

    async def _set_acls(self, details: dict[str, Any]) -> None:
        self._users = details["users"]
        self._write_rules()

    def _grant_read(self, principals: list[str]) -> None:
        self._readers = principals
        self._write_rules()

    def _write_rules(self) -> None:
        cluster = self.world.cluster
        if not cluster.accepts_changes.is_set():
            return  # `OldStore` and `LostSets` call `grant_read` after the recovery
        acls = [_read_rule(f"User:u{user}", "Topic", "t") for user in self._users]
        acls += (_read_rule(principal, "Topic", "t") for principal in self._readers)
        if self.world.principals:
            acls += (_read_rule(_WORKER, kind, "*") for kind in ("Topic", "Group"))
            acls += (_read_rule(_WORKER, *denial, "Deny") for denial in sorted(set(self._denials)))
        wanted = AccessRules(cluster.name, CREATED_BY_KAFKA_ADMIN, tuple(acls)).to_object()
        former, self._rules = self._rules, wanted["spec"]["rules"]
        self.journal.count("ACLs revoked", sum(rule not in self._rules for rule in former))
        name, operations = (
            wanted["metadata"]["name"],
            [{"op": "add", "path": "/spec", "value": wanted["spec"]}],
        )
        try:
            uid = cluster.server.get(ACCESS_RULES, name)["metadata"]["uid"]
        except NotFound:
            cluster.server.create(ACCESS_RULES, wanted)
        else:
            cluster.server.patch_if(ACCESS_RULES, name, uid, [], operations, None)

    def _newest_record(self) -> bytes | None:
        objects = self.world.tiers.ledger.bucket.objects
        key = max(filter(parse_record_key, objects), default=None)
        return None if key is None else objects[key]

    def pending(self) -> Iterator[Finding]:
        """The authoritative cluster record must catch up."""
        data = self._newest_record()
        contents = decode_record(data).contents if data is not None else None
        if (
            contents is None
            or [rule for one in contents.access_rules.values() for rule in one["rules"]] != self._rules
        ):
            yield RULE, f"the bucket has {contents}, and the cluster has {self._rules}"

    async def inspect(self) -> None:
        """Lose the cluster at this moment."""
        self._objects = dict(self.world.tiers.ledger.bucket.objects)

    def check_afterwards(self) -> Iterator[Finding]:
        """Restore the bucket, and compare the ACLs."""
        findings: list[Finding] = []
        if self._objects:
            run_on_virtual_time(self._restore(findings))
        yield from findings

    async def _restore(self, findings: list[Finding]) -> None:
        bucket = MemoryStore()
        bucket.objects.update(self._objects)
        (source,) = {parsed[0] for parsed in map(parse_record_key, self._objects) if parsed is not None}
        spec = {"bootstrap": {"fromBucket": "Required", "clusterId": str(source)}}
        if self.world.principals:
            spec["authorization"] = _AUTHORIZATION
        async with site(Path("/restored"), bucket, **spec) as new:
            new.start_restore()
            await until(lambda: new.status.get("phase") in ("Completed", "Stalled"))
            restored = [
                rule for obj in (await new.store.list(ACCESS_RULES))[0] for rule in obj["spec"]["rules"]
            ]
            self.journal.count("ACLs restored", len(restored))
            if new.status["phase"] == "Stalled":
                findings.append(("not restored", new.status["message"]))
            elif restored != self._rules:
                findings.append((RULE, f"{restored} instead of {self._rules}"))
