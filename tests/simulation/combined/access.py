"""Grants and revokes ACLs during a schedule. A Cluster that is restored at the end must have exactly these ACLs."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tests.harness.bootstrapping import site
from tests.harness.doubles.memory_store import MemoryStore
from tests.harness.in_process import run, until
from tests.simulation.combined.feature import Action, Draft, Feature, World

from strandline_broker.cluster.model import ACCESS_RULES, CLUSTER, CREATED_BY_KAFKA_ADMIN, AccessRules
from strandline_broker.security.acl import AclRule
from strandline_tiered.cluster_record import decode_record
from strandline_tiered.keys import parse_record_key

if TYPE_CHECKING:
    from tests.simulation.combined.checks import Finding

RULE = "restored ACLs differ"
_USERS = 4


class Access(Feature):
    """Changes the AccessRules of Kafka clients. Authorization stays off, so the other features are not affected."""

    counts = ("ACLs revoked", "ACLs restored")

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._rules: list[dict[str, str]] = []
        self._objects: dict[str, bytes] = {}

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Replace the set of allowed users a few times."""
        for _ in range(rng.randint(2, 4)):
            draft.add_step(rng, "set-acls", {"users": rng.sample(range(_USERS), rng.randrange(_USERS))})

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"set-acls": self._set_acls}

    async def _set_acls(self, details: dict[str, Any]) -> None:
        server = self.world.cluster.server
        fields = {"permission": "Allow", "operation": "Read", "resourceType": "Topic", "resourceName": "t"}
        acls = tuple(
            AclRule.from_object({**fields, "principal": f"User:u{user}"}) for user in details["users"]
        )
        (cluster,), _ = server.list_objects(CLUSTER)
        wanted = AccessRules(cluster["metadata"]["name"], CREATED_BY_KAFKA_ADMIN, acls).to_object()
        former, self._rules = self._rules, wanted["spec"]["rules"]
        self.journal.count("ACLs revoked", sum(rule not in self._rules for rule in former))
        store, (existing, _) = self.world.cluster.admin_store(), server.list_objects(ACCESS_RULES)
        if existing:
            metadata, operation = (
                existing[0]["metadata"],
                {"op": "add", "path": "/spec", "value": wanted["spec"]},
            )
            await store.patch_if(
                ACCESS_RULES, metadata["name"], uid=metadata["uid"], tests=[], operations=[operation]
            )
        else:
            await store.create(ACCESS_RULES, wanted)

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
            run(self._restore(findings))
        yield from findings

    async def _restore(self, findings: list[Finding]) -> None:
        bucket = MemoryStore()
        bucket.objects.update(self._objects)
        (source,) = {parsed[0] for parsed in map(parse_record_key, self._objects) if parsed is not None}
        async with site(
            Path("/restored"), bucket, bootstrap={"fromBucket": "Required", "clusterId": str(source)}
        ) as new:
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
