"""A User declares the share group's configs, so no client sets them. `Shares` checks the deliveries and the letters."""

import asyncio
import random
from typing import Any

from tests.harness.security.tenants import acls
from tests.simulation.combined.dead_letters import TARGET
from tests.simulation.combined.feature import Action, Draft, Feature, World
from tests.simulation.schedule import Step

from strandline_cluster.model import USER, new_object
from strandline_cluster.settings.group_config import DEAD_LETTER_TOPIC

_USER = "queue"


class DeclaredConfigs(Feature):
    """Adds the User to a third of the schedules that have dead letters."""

    counts = ("groups declared",)

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._groups: list[dict[str, Any]] = []

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw a time during which the User has a typing error, which must change nothing."""
        if not draft.rollbacks and rng.random() < 1 / 3:
            draft.steps.append(Step(0.7, "declare-group-configs", {}))
            draft.add_step(rng, "mistype-group-config", {"lasts": round(rng.uniform(2, 14), 3)})

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"declare-group-configs": self._enable, "mistype-group-config": self._mistype}

    def start(self) -> None:
        """Make the controllers reconcile Users, which they do only in a cluster with namespaces."""
        if any(step.kind == "declare-group-configs" for step in self.world.schedule.steps):
            self.world.cluster.add_namespaces(["unused"])

    async def _enable(self, _: dict[str, Any]) -> None:
        self.world.declare_group = self._declare

    def _declare(self, group_id: str, config: dict[str, str]) -> None:
        cluster = self.world.cluster
        self._groups = [{"name": group_id, "config": config}]
        spec = {
            "clusterRef": {"name": cluster.name},
            "authentication": {"type": "oauth"},
            "username": _USER,
            "authorization": acls(("topic", TARGET, "Write"), ("topic", "*", "Read")),
            "groups": self._groups,
        }
        cluster.server.create(USER, new_object(USER, _USER, spec))
        self.journal.count("groups declared")

    async def _mistype(self, details: dict[str, Any]) -> None:
        if not self._groups:
            return  # a shrunk schedule may lack the User
        (group,) = self._groups
        config = {
            f"{DEAD_LETTER_TOPIC}s" if key == DEAD_LETTER_TOPIC else key: text
            for key, text in group["config"].items()
        }
        self._set_groups([group | {"config": config}])
        try:
            await asyncio.sleep(details["lasts"])
        finally:
            self._set_groups(self._groups)

    def _set_groups(self, groups: list[dict[str, Any]]) -> None:
        server = self.world.cluster.server
        operation = {"op": "add", "path": "/spec/groups", "value": groups}
        server.patch_if(USER, _USER, server.get(USER, _USER)["metadata"]["uid"], [], [operation], None)
