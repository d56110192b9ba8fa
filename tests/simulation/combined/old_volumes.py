"""A partition's directory is removed or restored from a backup, or a whole volume is restored.

The checks of the other features show that no record is lost. Amid other faults, a restore waits until a checkpoint or a
Lease proves the backup's age. A *recent* backup has no such proof and needs the other replicas as witnesses, so it is
restored before the other faults begin.

See docs/design/cluster.md#an-older-copy-never-overwrites-a-newer-one.
"""

import asyncio
import random
from typing import TYPE_CHECKING, Any

from tests.harness.log.managers import logs_by_key
from tests.simulation.combined.feature import FIRST_STEP_S, Action, Draft, LastingFeature
from tests.simulation.schedule import BROKERS, Step

from strandline_broker.log.state.checkpoints import RECOVERY_POINTS
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS, TRANSACTION_STATE

if TYPE_CHECKING:
    from tests.simulation.node import Node

_POLL_S = 0.25
_EVIDENCE_TIMEOUT_S = 8.0


class OldVolumes(LastingFeature):
    """Restores the files of one broker."""

    counts = ("directories restored", "volumes restored", "recent volumes restored", "lost logs found")

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw the rollbacks that the draft asks for."""
        at = round(rng.uniform(FIRST_STEP_S, 16), 3)
        details = {
            "node": rng.randrange(BROKERS),
            "age": round(rng.uniform(1, 8), 3),
            "how": rng.choice(("kill", "stop")),
            "others_down": rng.choice((0, round(rng.uniform(0.1, 6), 3))),
        }
        if "directory" in draft.rollbacks:
            topics = rng.sample(
                [*(topic.name for topic in draft.topics), CONSUMER_OFFSETS, TRANSACTION_STATE], 3
            )
            draft.steps.append(
                Step(at, "restore-directories", details | {"topics": topics, "remove": rng.random() < 0.4})
            )
        if "volume" in draft.rollbacks:
            draft.steps.append(Step(at, "restore-volume", details))
        if "recent volume" in draft.rollbacks:
            draft.steps.append(Step(1.5, "restore-recent-volume", {"node": details["node"], "age": 0.7}))

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {
            "restore-directories": self.lasting(self._restore_directories),
            "restore-volume": self.lasting(self._restore_volume),
            "restore-recent-volume": self.lasting(self._restore_recent_volume),
        }

    async def _ready_node(self, details: dict[str, Any]) -> Node:
        node = self.world.cluster.node(details["node"])
        while not node.ready:
            await asyncio.sleep(_POLL_S)
        return node

    async def _restore_directories(self, details: dict[str, Any]) -> None:
        """Restore the logs of the given topics that have grown since, or else remove any log that has records."""
        node, loop = await self._ready_node(details), self.world.cluster.loop
        logs = node.broker.logs
        backups = {
            (key, logs.catalog.id_in_directory(key)): (0, {})
            if details["remove"]
            else (log.end_offset, node.disk.backup(log.directory))
            for key, log in logs_by_key(logs).items()
            if key[0] in details["topics"]
        }
        await asyncio.sleep(details["age"])
        deadline = loop.time() + _EVIDENCE_TIMEOUT_S
        while True:
            logs = (await self._ready_node(details)).broker.logs
            await self._stop(node, details["how"])
            written = logs.checkpoints._written.get(RECOVERY_POINTS)
            points = written.offsets if written is not None else {}
            if loop.time() > deadline:
                backups = {
                    (key, logs.catalog.id_in_directory(key)): (0, {}) for key in points if key[0][0] != "+"
                }
            older = {
                key: files
                for (key, topic_id), (end_offset, files) in backups.items()
                if logs.catalog.id_in_directory(key) == topic_id and end_offset < points.get(key, 0)
            }
            if older:
                break
            node.start()
            details = details | {"how": "stop"}  # a clean stop syncs every log
            await asyncio.sleep(_EVIDENCE_TIMEOUT_S)
        for key, files in older.items():
            directory = "{}-{}".format(*key)
            node.disk.restore(files, directory)
            self.journal.causes.restored_logs.add((node.id, key))
            self._record("directory", "directories restored", f"{node.host} {directory}")
        await self._start_first(node, details["others_down"])

    async def _restore_volume(self, details: dict[str, Any]) -> None:
        node = await self._ready_node(details)
        files, stamp = node.disk.backup(), node.broker._volume.identity.stamp
        await asyncio.sleep(details["age"])
        while self.world.cluster.leases()[node.id].stamp <= stamp:
            await asyncio.sleep(_POLL_S)
        await self._stop(node, details["how"])
        node.disk.restore(files)
        self.journal.causes.restored_volumes.add(node.id)
        self._record("volume", "volumes restored", node.host)
        await self._start_first(node, details["others_down"])

    async def _restore_recent_volume(self, details: dict[str, Any]) -> None:
        """Restart the broker so quickly that it stays in its ISRs."""
        node, cluster = await self._ready_node(details), self.world.cluster
        files = node.disk.backup()
        await asyncio.sleep(details["age"])
        controller = cluster.controllers[0]
        controller.kill()
        node.kill()
        node.disk.restore(files)
        self.journal.causes.restored_volumes.add(node.id)
        self._record("volume", "recent volumes restored", node.host)
        node.start()
        await self._ready_node(details)
        controller.start()

    def _record(self, kind: str, count: str, place: str) -> None:
        self.journal.rolled_back.add(kind)
        self.journal.count(count)
        self.journal.event(f"-- {count}: {place}")

    async def _stop(self, node: Node, how: str) -> None:
        if how == "stop":
            await node.stop()
        node.kill()

    async def _start_first(self, node: Node, others_down_s: float) -> None:
        """Start the broker. With `others_down_s`, no other broker runs for that long."""
        others = [other for other in self.world.cluster.nodes if other.running and others_down_s]
        for other in others:
            other.kill()
        node.start()
        await asyncio.sleep(others_down_s)
        for other in others:
            other.start()
