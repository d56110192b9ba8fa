"""A job takes a new transactional id for each commit, as Flink does, while coordinators expire superseded ids."""

import asyncio
import contextlib
import itertools
import random
from typing import Any

from tests.harness.mutation.patching import Patch
from tests.simulation.combined.feature import Action, Draft, Feature, World
from tests.simulation.excuses import Excuse
from tests.simulation.transactional_producer import ProducerFenced, TransactionalProducer, TransactionFailed

from strandline_broker.coordinator import id_limit
from strandline_broker.txn import series
from strandline_broker.txn.records import decode_key
from strandline_broker.txn.shard import TransactionShard
from strandline_protocol.apis import ApiKey

_AGE_S = 1
SERIES_SETTINGS = {"transactional_id_early_expiration_ms": str(_AGE_S * 1000)}
_SUCCESSORS = 4
_PREFIX = "sink-0-"


class IdSeries(Feature):
    """Every new id starts a search, as if its broker were full. No id is rejected, because other clients would fail."""

    counts = ("ids expired early",)

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._taken_at: dict[str, float] = {}
        self._has_wrong_clocks = any("clock" in step.kind for step in world.schedule.steps)

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Run the job in a fifth of the schedules without a rollback."""
        if rng.random() < 0.2 and not draft.rollbacks:
            draft.settings.update(SERIES_SETTINGS)
            draft.add_step(rng, "take-ids", {})

    def patches(self) -> list[Patch]:
        """Scale the rule down to the few ids of a schedule, and observe the deletions."""
        if not any(step.kind == "take-ids" for step in self.world.schedule.steps):
            return []
        expire = TransactionShard.expire_superseded

        def checked(*arguments: Any) -> Any:
            effects = expire(*arguments)
            for key, _ in effects.records:
                self._check_expiry(str(decode_key(key)))
            return effects

        return [
            (series, "MIN_SUCCESSORS", _SUCCESSORS),
            (id_limit, "_TARGET_RATIO", 0),
            (id_limit.IdLimit, "admit_new_id", id_limit.IdLimit._start_search),
            (TransactionShard, "expire_superseded", checked),
        ]

    def _check_expiry(self, name: str) -> None:
        self.journal.count("ids expired early")
        if name not in list(self._taken_at)[:-_SUCCESSORS]:
            self.journal.violation("id expired early", f"{name} is not superseded")
        elif self.world.cluster.loop.time() - self._taken_at[name] < _AGE_S / 2:
            if self._has_wrong_clocks:
                self.journal.excuse(Excuse.EARLY_TIMEOUT)
            else:
                self.journal.violation("id expired early", f"{name} is too young")

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"take-ids": self._start_job}

    async def _start_job(self, details: dict[str, Any]) -> None:
        client = self.world.new_client("id-series", 0)

        async def run() -> None:
            for number in itertools.count():
                if self.world.is_healed:
                    return
                name = f"{_PREFIX}{number}"
                self._taken_at[name] = client.loop.time()
                with contextlib.suppress(ProducerFenced, TransactionFailed):
                    await _commit(TransactionalProducer(client, name, version=1, timeout_ms=8_000))
                await asyncio.sleep(0.1)

        client.process.spawn(run())


async def _commit(producer: TransactionalProducer) -> None:
    """Commit a transaction without records or offsets, which the checks of other features would not expect."""
    await producer.start()
    identity = {
        "transactional_id": producer.transactional_id,
        "producer_id": producer.producer_id,
        "producer_epoch": producer.epoch,
    }
    for key, fields in (
        (ApiKey.ADD_OFFSETS_TO_TXN, {"group_id": "sink"}),
        (ApiKey.END_TXN, {"committed": True}),
    ):
        await producer._ask(key, 3, identity | fields, lambda response: (response.error_code,))
