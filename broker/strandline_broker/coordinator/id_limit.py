"""Enforces a broker's limit on transactional ids, and makes room by expiring superseded ids (`txn.series`) early.

An early expiry invalidates old savepoints of a Flink job, so it happens only if a new id would otherwise be rejected. That
id's request starts a *search*, which expires the oldest superseded ids until a tenth of the limit is free. Producers with
new ids get a retriable error meanwhile. They are rejected only if a recent search has found too little.
"""

import asyncio
import heapq
import logging
from collections import defaultdict
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from strandline_broker.coordinator.pacing import paced
from strandline_broker.coordinator.tickets import AwaitedTicket
from strandline_broker.limits import LimitReached
from strandline_broker.txn.series import NumberedId, parse_id, superseded_ids
from strandline_broker.txn.shard import IDS_PER_SWEEP_STEP, TransactionShard, error_only
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from strandline_broker.coordinator.runtime import CoordinatorRuntime
    from strandline_broker.coordinator.slot import Slot
    from strandline_broker.txn.config import TransactionConfig

logger = logging.getLogger(__name__)
_TARGET_RATIO: Final = 0.9
"""The share of the limit that remains in use after a search."""
SEARCH_PAUSE_S: Final = 10.0
"""How long a search that found too little is not repeated, because each search examines all ids."""
_WRITE_RETRY_S: Final = 1.0
_LAST_USE: Final = attrgetter("transaction.updated_ms")


class IdLimit:
    """The limit on the number and the total length of the ids in all active shards of a broker."""

    def __init__(
        self,
        config: TransactionConfig,
        runtime: CoordinatorRuntime[TransactionShard],
        loop: asyncio.AbstractEventLoop,
        earliest_ms: Callable[[], int],
    ) -> None:
        """`earliest_ms` returns the time by which ids age, or 0 while no other broker has confirmed it."""
        self._earliest_ms = earliest_ms
        self.config = config
        self._runtime = runtime
        self._loop = loop
        self._search: asyncio.Task[None] | None = None
        self._paused_until_s = 0.0
        self.expired_idle_ms: int | None = None
        """How long the youngest id of the last early expiry had been idle, or None if no id has expired early."""

    @property
    def count(self) -> int:
        """The number of ids."""
        return sum(len(slot.machine) for slot in self._runtime.active_slots())

    @property
    def characters(self) -> int:
        """The total length of the ids."""
        return sum(slot.machine.name_characters for slot in self._runtime.active_slots())

    def admit_new_id(self) -> None:
        """Return if another id fits, and otherwise start a search.

        Raises KafkaError COORDINATOR_LOAD_IN_PROGRESS during the search, and POLICY_VIOLATION if it has found too little.
        """
        if self.count < self.config.max_ids and self.characters < self.config.max_name_characters:
            return
        if self._loop.time() < self._paused_until_s:
            raise LimitReached(
                "transactional_ids",
                ErrorCode.POLICY_VIOLATION,
                f"{self.count} transactional ids with {self.characters} characters are the limit for one broker: reuse "
                "ids, raise transactional_ids_max, or lower transactional.id.expiration.ms",
            )
        self._start_search()
        raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, "superseded transactional ids are expiring")

    def end_pause(self) -> None:
        """Allow a search at once. Call this when a shard becomes active, because it may have superseded ids."""
        self._paused_until_s = 0.0

    def _start_search(self) -> None:
        if self._search is None or self._search.done():
            self._search = self._loop.create_task(self._make_room())

    async def _make_room(self) -> None:
        slots = self._runtime.active_slots()
        superseded, slot_of = await _find_superseded(slots)
        chosen, is_enough = await self._choose_oldest(superseded)
        ids_by_slot: dict[Slot[TransactionShard], list[NumberedId]] = defaultdict(list)
        async for member in paced(chosen):
            ids_by_slot[slot_of[member.transactional_id]].append(member)

        idle_times_ms: list[int] = []
        has_failed = False
        for slot, members in ids_by_slot.items():
            try:
                for start in range(0, len(members), IDS_PER_SWEEP_STEP):
                    idle_times_ms += await self._expire(slot, members[start : start + IDS_PER_SWEEP_STEP])
            except KafkaError:
                has_failed = True
        self._note_expiry(idle_times_ms)

        has_reached_target = is_enough and len(idle_times_ms) == len(chosen)
        if has_failed:
            await asyncio.sleep(_WRITE_RETRY_S)
        elif not has_reached_target and slots == self._runtime.active_slots():
            self._paused_until_s = self._loop.time() + SEARCH_PAUSE_S

    async def _choose_oldest(self, superseded: Iterator[NumberedId]) -> tuple[list[NumberedId], bool]:
        """Return the oldest ids whose expiry lowers the usage to the target, and whether there are enough of them."""
        excess_count = self.count - self.config.max_ids * _TARGET_RATIO
        excess_characters = self.characters - self.config.max_name_characters * _TARGET_RATIO
        chosen: list[NumberedId] = []
        async for member in paced(superseded):
            if excess_count <= 0 and excess_characters <= 0:
                break
            chosen.append(member)
            excess_count -= 1
            excess_characters -= len(member.transactional_id)
        return chosen, excess_count <= 0 and excess_characters <= 0

    async def _expire(self, slot: Slot[TransactionShard], members: list[NumberedId]) -> list[int]:
        """Expire those of the ids that are old enough, and return their idle times after the commit. Raises KafkaError."""
        if self._runtime.slot(slot.partition.index) is not slot:
            raise KafkaError(ErrorCode.NOT_COORDINATOR)
        now_ms = self._earliest_ms()
        if now_ms == 0:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        ticket = AwaitedTicket(error_only)
        self._runtime.run(slot, lambda shard, _: shard.expire_superseded(ticket, members, now_ms))
        response = await ticket
        if response["error_code"]:
            raise KafkaError(response["error_code"])
        return list(response["idle_times_ms"])

    def _note_expiry(self, idle_times_ms: list[int]) -> None:
        if idle_times_ms:
            self.expired_idle_ms = min(idle_times_ms)
            logger.warning(
                "%d superseded transactional ids expired early; a Flink savepoint older than %.1f hours may not restore",
                len(idle_times_ms),
                self.expired_idle_ms / 3_600_000,
            )

    async def close(self) -> None:
        """Stop a running search."""
        if self._search is not None:
            self._search.cancel()
            await asyncio.gather(self._search, return_exceptions=True)


async def _find_superseded(
    slots: list[Slot[TransactionShard]],
) -> tuple[Iterator[NumberedId], dict[str, Slot[TransactionShard]]]:
    """Return the superseded ids, oldest first, and the slot of each id. The ids of a series are spread over all shards."""
    members_by_series: dict[str, list[NumberedId]] = defaultdict(list)
    slot_of = {}
    for slot in slots:
        async for transactional_id, transaction in paced(slot.machine.transactions()):
            member = parse_id(transactional_id, transaction)
            if member is not None:
                members_by_series[member.series].append(member)
                slot_of[transactional_id] = slot
    sorted_series = []
    async for members in paced(members_by_series.values()):
        superseded = [member async for member in paced(superseded_ids(members))]
        if superseded:
            sorted_series.append(sorted(superseded, key=_LAST_USE))
    return heapq.merge(*sorted_series, key=_LAST_USE), slot_of
