"""Writes the dead letters of one share partition to its group's dead-letter topic, the *target*.

A *dead letter* reports a record that a consumer has rejected or that reached the delivery limit. No such record may be
forgotten without its letter, even if the leader crashes. The record therefore passes three steps
(docs/design/coordinators.md#share-groups):

1. The share coordinator stores the state ARCHIVING for the record. Its letter is now *due*.
2. `DeadLetterWriter` writes the letter, and waits until the target has committed it.
3. The share coordinator stores the state ARCHIVED.

A new leader that loads ARCHIVING writes the letter again, so each letter is written at least once. A failed write is
retried until it succeeds or the group no longer has a target. Meanwhile the group's start offset cannot pass the record.

A letter can include the *payload* of its record: the key, value and headers. To limit the memory for payloads, only a few
share partitions of a broker write letters at a time, and the others wait for their *turn* (`turns.py`). Payloads are read
only during a turn, so an unavailable target keeps no records in memory.
"""

import asyncio
import logging
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from strandline_broker.log.batches.inspection import in_thread, pause
from strandline_broker.log.config import LogConfig
from strandline_broker.problems import LONGER_THAN_ELECTION, Kind
from strandline_broker.share import dead_letters
from strandline_broker.share.letters import LetterBatch, LetterBuilder
from strandline_broker.share_delivery.fresh_configs import refresh_group_configs
from strandline_cluster.access.acl import Operation
from strandline_cluster.access.tenancy import recorded_tenants
from strandline_cluster.network.backoff import Backoff
from strandline_protocol.errors import ErrorCode, KafkaError, quoted

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from uuid import UUID

    from strandline_broker.replica.partition import Partition
    from strandline_broker.share.partition import SharePartition
    from strandline_broker.share.state import SharePartitionKey
    from strandline_broker.share_delivery.batches import PartitionReader
    from strandline_broker.share_delivery.environment import Environment

MAX_LETTERS_PER_TURN: Final = 2_000
MAX_LETTER_BYTES: Final = (16 << 20) - 1024
"""The largest batch of letters. It leaves room for the rest of a Produce request in `Limits.max_broker_frame_bytes`."""
_MAX_RETRY_DELAY_S: Final = 3.0
_REFRESH_TIMEOUT_S: Final = 30.0


class Leader(Protocol):
    """The part of `SharePartitionLeader` that its writer uses."""

    key: SharePartitionKey
    partition: Partition

    @property
    def is_current(self) -> bool:
        """Whether this broker still leads the share partition."""
        ...

    def verify_state(self) -> None:
        """Close the share partition soon if its group was reset or deleted."""
        ...

    def finish_archiving(self, offsets: Sequence[int], *, has_letters: bool) -> None:
        """Store that these offsets are archived."""
        ...


class _BlockedError(Exception):
    """Letters cannot be written now. The text is the cause."""


class _Target(NamedTuple):
    """Where letters may go now, and what they may contain."""

    topic_id: UUID
    partition: int
    max_batch_bytes: int
    has_payloads: bool
    omission: str
    """Why letters have no payloads although the group asks for them."""


class DeadLetterWriter:
    """Writes the letters of one loaded share partition, in a task that runs only while letters are due."""

    def __init__(self, leader: Leader, reader: PartitionReader, env: Environment) -> None:
        self._leader = leader
        self._reader = reader
        self._env = env
        self._group_id = leader.key.group_id
        self._source = leader.key.topic_id, leader.key.partition
        self._task: asyncio.Task[None] | None = None
        self._turns = env.new_turns(self._group_id)

    def is_enabled(self) -> bool:
        """Return whether records that fail now need a letter."""
        return self._settings() is not None

    def _settings(self) -> dead_letters.DeadLetterSettings | None:
        """Return the group's dead-letter settings, or None if failed records of this partition get no letters.

        That is so if the group has no target, or if the partition itself belongs to a dead-letter topic.
        """
        source = self._env.view.topic_by_id(self._leader.key.topic_id)
        if source is not None and dead_letters.accepts_letters(source.config):
            return None
        return dead_letters.settings_of(self._env.group_configs(self._group_id))

    def start(self, state: SharePartition) -> None:
        """Write the letters that are due, unless that is in progress."""
        if state.archiving_count and (self._task is None or self._task.done()):
            self._task = self._env.loop.create_task(self._run(state))

    def close(self) -> None:
        """Stop writing. The next leader continues from the stored state."""
        if self._task is not None:
            self._task.cancel()
            self._clear_problem()

    async def _run(self, state: SharePartition) -> None:
        """Write letters until none is due. Retry after a failure, and report a problem if the failures last."""
        env = self._env
        backoff = Backoff(env.rng, cap_s=_MAX_RETRY_DELAY_S)
        last_progress_at = env.loop.time()
        while self._leader.is_current and state.due_letters(1):
            try:
                if self._check_target() is None:
                    await self._archive_without_letters(state)
                else:
                    async with self._turns.take():
                        await self._write_letters(state)
            except _BlockedError as error:
                cause = str(error)
            except Exception as error:  # noqa: BLE001 - the records must keep waiting, whatever has failed
                env.log.log(logging.ERROR, "bug", "writing dead letters failed", error=error)
                cause = "the broker has logged an internal error"
            else:
                backoff.reset()
                last_progress_at = env.loop.time()
                self._clear_problem()
                continue
            self._note_failure(cause, env.loop.time() - last_progress_at)
            # An administrator may have ended the blockage by resetting or deleting the group. Only a write to the share
            # coordinator reveals that, and a blocked share partition may have nothing else to write.
            self._leader.verify_state()
            await asyncio.sleep(backoff.next_s())

    async def _archive_without_letters(self, state: SharePartition) -> None:
        """Archive the records whose letters are due, because the group no longer has a target. Raises _BlockedError.

        This cannot be undone, and this broker may simply not have heard of the target yet: its view of the cluster may be
        older than that of the leader which stored ARCHIVING. The group's configs are therefore read again first.
        """
        offsets = list(state.due_letters(state.archiving_count))
        are_configs_fresh = await refresh_group_configs(self._env.view, _REFRESH_TIMEOUT_S)
        if not are_configs_fresh:
            raise _BlockedError("the group's configs cannot be read from the cluster store")
        if self._check_target() is None:
            self._leader.finish_archiving(offsets, has_letters=False)

    async def _write_letters(self, state: SharePartition) -> None:
        """Use one turn: write the letters for the lowest due offsets, and archive those offsets. Raises _BlockedError."""
        target = self._check_target()
        delivery_counts = state.due_letters(MAX_LETTERS_PER_TURN)
        if target is None:
            return
        batches = await self._build_letters(target, delivery_counts)
        for batch in batches:
            if self._check_target() != target:
                return  # the settings or the permissions have changed meanwhile
            try:
                await self._env.producer.produce(target.topic_id, target.partition, batch.data)
            except KafkaError as error:
                raise _BlockedError(
                    f"its partition {target.partition} fails with {error.code.name}"
                ) from error
            self._leader.finish_archiving(batch.offsets, has_letters=True)

    def _check_target(self) -> _Target | None:
        """Return where letters may go now, or None if the records need no letters.

        Raises _BlockedError if the group has a target that cannot be used, for example for lack of a permission. A
        missing permission to read the failed records does not block the letters. They are then written without payloads.
        """
        view, source = self._env.view, self._leader.partition
        if view.state is None or not self._leader.is_current:
            raise _BlockedError(ErrorCode.NOT_LEADER_OR_FOLLOWER.name)
        settings = self._settings()
        if settings is None:
            return None
        allows = partial(self._env.allows_on_topic, settings.principal, settings.host)
        if not allows(Operation.WRITE, settings.topic):
            raise _BlockedError(
                f"{quoted(settings.principal)}, who configured the group, lacks Write on the topic"
            )
        topic = view.topic_by_name(settings.topic)
        tenants = recorded_tenants(view.state)
        if topic is None:
            raise _BlockedError("the topic does not exist")
        cause = dead_letters.unsuitability(tenants, self._group_id, settings.topic, topic.config)
        if not cause:
            cause = dead_letters.unreadiness(topic.config)
        if cause:
            raise _BlockedError(cause)
        omission = ""
        if settings.copies_records:
            if not dead_letters.have_same_owner(tenants, self._group_id, source.topic):
                omission = "its topic has another owner than the group"
            elif not allows(Operation.READ, source.topic):
                omission = "the user who configured the group may not read its topic"
        has_payloads = settings.copies_records and not omission
        index = source.index % topic.partition_count
        return _Target(topic.topic_id, index, _max_batch_bytes(topic.config), has_payloads, omission)

    async def _build_letters(self, target: _Target, delivery_counts: Mapping[int, int]) -> list[LetterBatch]:
        """Read the failed records if the letters include them, and encode the letters in a thread. Raises _BlockedError."""
        env, source = self._env, self._leader.partition
        delivery_limit, _ = env.limits(self._group_id)
        builder = LetterBuilder(
            group_id=self._group_id,
            topic=source.topic,
            topic_id=self._leader.key.topic_id,
            partition=source.index,
            leader_epoch=source.leader_epoch,
            delivery_limit=delivery_limit,
            now_ms=env.clock.now_ms(),
            max_batch_bytes=target.max_batch_bytes,
            pause=pause,
        )
        if not target.has_payloads:
            return await in_thread(partial(builder.without_payloads, delivery_counts, target.omission))
        try:
            batches = await self._reader.read_batches(list(delivery_counts))
        except KafkaError as error:
            raise _BlockedError(f"the records to copy cannot be read: {error.message}") from error
        return await in_thread(partial(builder.with_payloads, delivery_counts, batches))

    def _note_failure(self, cause: str, elapsed_s: float) -> None:
        settings = self._settings()
        destination = f" to {settings.topic}" if settings is not None else ""
        text = f"share group {quoted(self._group_id)} cannot write dead letters{destination}: {cause}"
        is_lasting = self._env.problems.failing(
            Kind.DEAD_LETTERS_BLOCKED,
            text,
            self._source,
            after=LONGER_THAN_ELECTION,
            elapsed_s=elapsed_s,
            key=self._group_id,
            updates_cause=True,
        )
        if is_lasting:
            self._env.log.log(logging.WARNING, "dead-letters", f"{self._leader.partition!r}: {text}")

    def _clear_problem(self) -> None:
        self._env.problems.clear(Kind.DEAD_LETTERS_BLOCKED, self._source, key=self._group_id)


def _max_batch_bytes(topic_config: Mapping[str, str]) -> int:
    """Return the size of the largest uncompressed batch that a topic certainly accepts."""
    config = LogConfig.from_topic_config(topic_config)
    limit = min(config.max_message_bytes, config.segment_bytes, MAX_LETTER_BYTES)
    if topic_config.get("compression.type", "producer") in ("producer", "uncompressed"):
        return limit
    # The topic's leader will compress the batch. That adds a frame and slightly expands data that cannot be compressed,
    # so leave a margin for both.
    return min(limit - limit // 64 - 64, config.max_decompressed_message_bytes)
