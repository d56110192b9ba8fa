"""Under continuous commits, a broker keeps all coordinators' logs short, and cleans users' topics too."""

import asyncio
from itertools import pairwise

from tests.harness.brokers.in_process import cluster, leads, now, running, until
from tests.harness.group.group_requests import ask, commit_body, rows
from tests.harness.log.cleaner_support import contents, keyed

from strandline_broker.log.compaction import early_seals
from strandline_broker.log.compaction.coordinator_cleaner import PAUSE_S, CoordinatorRounds
from strandline_broker.server import cleaning
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_cluster.settings.cluster_settings import OFFSETS_PARTITIONS
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

LOGS = 10
GROUPS = [f"group-{number}" for number in range(LOGS)]  # consecutive hashes, so one for each log
COMMIT_BYTES = 1_200
"""More than the batch of one commit."""
BACKOFF_S = 5
ROUND_S = BACKOFF_S + 2
SLOW_CLEANING_S = 120
MAX_UNSEALED_BYTES = 50_000


async def commit_for_each_group(client, offset):
    for group in GROUPS:
        body = commit_body({0: offset}, group=group)
        body["topics"][0]["partitions"][0]["committed_metadata"] = "m" * 1_000
        assert rows(await ask(client, ApiKey.OFFSET_COMMIT, body)) == [(0, ErrorCode.NONE)]


async def test_all_logs_stay_short_while_a_topic_takes_minutes_to_clean(tmp_path, monkeypatch):
    # No log reaches `MIN_SEAL_BYTES`, so only the limit for all logs has them sealed.
    monkeypatch.setattr(early_seals, "MAX_UNSEALED_BYTES", MAX_UNSEALED_BYTES)
    monkeypatch.setattr(early_seals, "MIN_SMALL_SEAL_BYTES", 2_000)
    verify_range, seal, sealed_at = cleaning.verify_range, CoordinatorRounds._seal, []

    async def verify_slowly(log, *arguments):
        if CONSUMER_OFFSETS not in log.directory:
            await asyncio.sleep(SLOW_CLEANING_S)
        return await verify_range(log, *arguments)

    def seal_and_note(rounds, log):
        sealed_at.append(now())
        seal(rounds, log)

    monkeypatch.setattr(cleaning, "verify_range", verify_slowly)
    monkeypatch.setattr(CoordinatorRounds, "_seal", seal_and_note)

    async with (
        cluster(tmp_path, config={OFFSETS_PARTITIONS: str(LOGS)}) as made,
        running(made, log_cleaner_backoff_ms=str(BACKOFF_S * 1000)) as broker,
    ):
        await made.create_topic("t", config={"cleanup.policy": "compact"})
        await leads(broker, "t")
        await until(lambda: len(broker.groups.active_slots()) == LOGS)
        topic = broker.replicas.find("t", 0)
        now_ms = broker.clock.now_ms()
        batch = keyed([(b"key", b"old"), (b"key", b"new")], timestamp=now_ms)
        topic.log.stage(memoryview(batch), topic.leader_epoch, now_ms, None, None)
        topic.write_staged()
        topic.log.seal(now_ms)

        client = await made.connect(broker)
        logs = [slot.partition.log for slot in broker.groups.active_slots()]
        written_in_a_round = LOGS * ROUND_S * COMMIT_BYTES
        live_bytes = LOGS * COMMIT_BYTES
        for second in range(SLOW_CLEANING_S + 2 * BACKOFF_S):
            await commit_for_each_group(client, second)
            await asyncio.sleep(1)
            assert sum(log.size_bytes for log in logs) < MAX_UNSEALED_BYTES + written_in_a_round + live_bytes
            if second < SLOW_CLEANING_S / 2:
                assert len(contents(topic.log)) == 2
        assert [record.value for record in contents(topic.log)] == [b"new"]
        assert min(later - earlier for earlier, later in pairwise(sealed_at)) > 0.99 * PAUSE_S
