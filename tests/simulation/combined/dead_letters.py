"""Gives the share group a dead-letter topic, which sometimes does not accept letters. `Shares` checks the letters."""

import asyncio
import math
import random
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

from tests.harness.share.dead_letters import Letter, letters_in
from tests.harness.share.share_client import ACCEPT, GAP, REJECT
from tests.simulation.combined.feature import Action, Draft, Feature
from tests.simulation.combined.share_history import DELIVERY_LIMIT, LOCK_S, Delivery, Required, ShareHistory
from tests.simulation.excuses import Excuse
from tests.simulation.schedule import BROKERS, Step

from strandline_broker.share.dead_letters import ACCEPTS_DEAD_LETTERS
from strandline_cluster.model import TOPIC
from strandline_cluster.settings.group_config import DEAD_LETTER_COPY, DEAD_LETTER_TOPIC

if TYPE_CHECKING:
    from tests.simulation.combined.checks import Finding
    from tests.simulation.combined.history import History
    from tests.simulation.journal import TopicPartition

TARGET = "dlq.queue"
_CONFIG = {ACCEPTS_DEAD_LETTERS: "true", "min.insync.replicas": "2", "remote.storage.enable": "false"}


class DeadLetters(Feature):
    """Adds the topic to most schedules. The others check exhausted records, or restore a backup and may lose letters."""

    counts = ("dead letters",)

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw a time during which the topic withdraws its consent."""
        if not draft.rollbacks and (choice := rng.random()) < 0.75:
            draft.steps.append(Step(0.6, "add-dead-letters", {}))
            if choice < 0.5:
                draft.add_step(rng, "block-dead-letters", {"lasts": round(rng.uniform(2, 14), 3)})

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"add-dead-letters": self._add, "block-dead-letters": self._block}

    async def _add(self, _: dict[str, Any]) -> None:
        self.world.letter_configs = {DEAD_LETTER_TOPIC: TARGET, DEAD_LETTER_COPY: "true"}
        await self.world.cluster.create_topic(TARGET, 1, BROKERS, _CONFIG)

    async def _block(self, details: dict[str, Any]) -> None:
        if self.world.letter_configs:  # a shrunk schedule may lack the topic
            self._set_consent("false")
            try:
                await asyncio.sleep(details["lasts"])
            finally:
                self._set_consent("true")

    def _set_consent(self, value: str) -> None:
        server = self.world.cluster.server
        operation = {"op": "add", "path": f"/spec/config/{ACCEPTS_DEAD_LETTERS}", "value": value}
        server.patch_if(TOPIC, TARGET, server.get(TOPIC, TARGET)["metadata"]["uid"], [], [operation], None)

    def pending(self) -> Iterator[Finding]:
        """All letters must be readable."""
        for partition in self.world.live_partitions([TARGET]):
            if partition.leader is None or partition.leader.high_watermark < partition.leader.log.end_offset:
                yield "stuck", f"{TARGET} has no leader, or uncommitted letters"

    async def inspect(self) -> None:
        """Read the letters."""
        for partition in self.world.live_partitions([TARGET]):
            self.world.letters = letters_in(partition.leader)


def check_letters(
    letters: Sequence[Letter], group: ShareHistory, required: Sequence[Required], history: History
) -> Iterator[Finding]:
    """Each failed record must have a letter, with its payload if it is still in the log. No other record may have one."""
    payloads = defaultdict(set)
    for letter in letters:
        payloads[letter.topic, letter.partition, letter.offset].add((letter.key, letter.value))
    for _ in range(len(letters) - len(payloads)):
        group.excuse(Excuse.REPEATED_DEAD_LETTER)
    failed = {
        _address(delivery.log, delivery.offset) for delivery in group.deliveries if _may_have_failed(delivery)
    }
    for address in sorted(payloads.keys() - failed):
        yield "wrong dead letter", f"{address} was not rejected, and did not reach the delivery limit"
    accepted = {
        (delivery.log, delivery.offset, delivery.id)
        for delivery in group.deliveries
        if delivery.ack_type == ACCEPT and delivery.is_finished
    }
    for record in required:
        reset, write = group.resets.get(record.log), history.writes[record.id]
        if record in accepted or (reset is not None and record.offset < reset.offset):
            continue
        if (write.key, write.value) not in payloads[_address(record.log, record.offset)]:
            yield "missing dead letter", f"{record} was not accepted, and no letter has its payload"
    # A rejected record needs a letter even if it has left the log since.
    remaining_logs = {record.log for record in required}
    for delivery in group.deliveries if required else ():  # A run that broke off has read no logs.
        is_rejected = delivery.ack_type == REJECT and delivery.confirmed_at < math.inf
        if not is_rejected or (delivery.log, delivery.offset, delivery.id) in accepted:
            continue
        write, found = history.writes[delivery.id], payloads[_address(delivery.log, delivery.offset)]
        may_be_purged = delivery.log[0] in group.first_deleted_at and delivery.log not in remaining_logs
        is_late = delivery.confirmed_at >= delivery.acquired_at + LOCK_S
        if (write.key, write.value) in found:
            continue
        if found:
            group.excuse(Excuse.DEAD_LETTER_WITHOUT_PAYLOAD)
        elif may_be_purged or is_late or group.may_have_dropped(delivery):
            group.excuse(Excuse.DEAD_LETTER_DROPPED)
        else:
            yield "missing dead letter", f"{delivery} was rejected"


def _may_have_failed(delivery: Delivery) -> bool:
    is_final = delivery.ack_type in (ACCEPT, GAP) and delivery.confirmed_at < delivery.acquired_at + LOCK_S
    return delivery.ack_type == REJECT or (delivery.count >= DELIVERY_LIMIT and not is_final)


def _address(log: TopicPartition, offset: int) -> tuple[str, int, int]:
    """Letters name a topic, and not its id."""
    return log[0].partition("#")[0], log[1], offset
