"""`TieringProtected` and the metric follow the age of what a restore would return, whatever has stopped the tails."""

import asyncio
import itertools

import pytest
from tests.harness.brokers.trio import patch_spec
from tests.harness.mutation.patching import patched
from tests.harness.points.cluster import Failing
from tests.harness.tails.reports import condition, reporting_source, samples, watch_condition
from tests.harness.txn.cluster import leader_of
from tests.virtual.faulty_store import Fault, Kind

from strandline_broker.backup.cuts.lags import BACKLOG
from strandline_broker.backup.tails.live_chain import LiveChain
from strandline_broker.backup.writer.tail_schedule import TailSchedule
from strandline_cluster.model import CLUSTER
from strandline_cluster.partitions.internal_topics import TRANSACTION_STATE
from strandline_tiered.formats.lags import Lag

AGE = "strandline_tail_age_seconds"


class Slow:
    """A fault plan that delays the first `count` writes of `.tail` objects."""

    def __init__(self, delay_s, count):
        self._delay_s, self.count = delay_s, count

    def draw(self, operation, key):
        if operation != "put" or not key.endswith(".tail") or not self.count:
            return None
        self.count -= 1
        return Fault(Kind.SLOW, self._delay_s)


def changes(statuses):
    return [status for status, _ in itertools.groupby(statuses)]


@pytest.mark.parametrize(
    "plan",
    [Failing("", Kind.UNAVAILABLE), Failing("/tails/", Kind.REFUSED), Slow(3600, count=1000)],
    ids=["unavailable", "denied", "hanging"],
)
async def test_a_failing_bucket_changes_the_condition_within_a_minute(tmp_path, plan):
    async with reporting_source(tmp_path) as cluster:
        cluster.faulty.plan = plan
        await asyncio.sleep(55)
        protected = await condition(cluster)
        assert protected[:2] == ("False", "TailsLate")
        assert "a tail is stored" not in (await cluster.status())["message"]
        assert samples(cluster, AGE)[0] >= 55
        assert (await condition(cluster, "Ready")).status == "True", "GitOps tools wait for Ready"


async def test_points_between_failing_tails_do_not_make_the_condition_flap(tmp_path):
    async with reporting_source(tmp_path, interval_s=90) as cluster:
        first_point = cluster.state.name
        cluster.faulty.plan = Failing("/tails/", Kind.REFUSED)
        assert changes(await watch_condition(cluster, 300)) == ["True", "False"]
        assert cluster.state.name > first_point
        cluster.faulty.plan = None
        assert changes(await watch_condition(cluster, 160)) == ["False", "True"]


async def test_a_single_late_tail_changes_no_condition(tmp_path):
    async with reporting_source(tmp_path) as cluster:
        plan = cluster.faulty.plan = Slow(28, count=1)
        assert changes(await watch_condition(cluster, 90)) == ["True"]
        assert plan.count == 0


async def test_a_failover_of_the_writer_does_not_make_tails_late(tmp_path):
    async with reporting_source(tmp_path) as cluster:
        await cluster.three.crash(cluster.writer.config.broker_id, seen=False)
        assert "False" not in await watch_condition(cluster, 90)


async def test_an_offline_partition_is_named_and_does_not_count_in_the_age(tmp_path):
    async with reporting_source(tmp_path) as cluster:
        await cluster.create("forgotten", replicas=1)
        await asyncio.sleep(15)
        broker_id = (await leader_of(cluster.three, "forgotten")).config.broker_id
        await cluster.three.stop(broker_id)
        assert "False" not in await watch_condition(cluster, 120)
        assert "forgotten" in (await cluster.status())["message"]
        assert samples(cluster, AGE)[0] < 15
        await cluster.three.start(broker_id)
        assert "False" not in await watch_condition(cluster, 90)
        assert "forgotten" not in (await cluster.status())["message"]


async def test_an_offline_partition_of_an_internal_topic_stops_tails_and_is_named(tmp_path):
    async with reporting_source(tmp_path) as cluster:
        config = {
            "transaction.state.log.num.partitions": "3",
            "transaction.state.log.replication.factor": "1",
        }
        await patch_spec(cluster.store, CLUSTER, "test", "config", config)
        await asyncio.sleep(1)
        await cluster.producer()
        await asyncio.sleep(15)
        leaders = [cluster.writer.view.partition(TRANSACTION_STATE, index).leader for index in range(3)]
        broker_id = next(leader for leader in leaders if leader != cluster.writer.config.broker_id)
        await cluster.three.stop(broker_id)
        await asyncio.sleep(55)
        protected = await condition(cluster)
        assert protected[:2] == ("False", "TailsLate")
        assert f"offline: {TRANSACTION_STATE}:{leaders.index(broker_id)}" in protected.message
        await cluster.three.start(broker_id)
        assert changes(await watch_condition(cluster, 90)) == ["False", "True"]


async def test_a_served_partition_that_lags_counts_in_the_age_and_is_named(tmp_path):
    async with reporting_source(tmp_path) as cluster:
        chain, find_start = cluster.writer.cuts.terms.current().tails.chain, LiveChain._find_start
        (topic_id,) = (topic_id for topic_id, topic in chain.start.topics.items() if topic.name == "t")
        lagging = {(topic_id, 0): Lag(BACKLOG, chain.start.name, chain.start.taken_at_ms)}
        with patched(
            [
                (LiveChain, "_find_start", lambda chain: find_start(chain)._replace(lagging=lagging)),
                (TailSchedule, "needs_point", lambda schedule, facts: False),
            ]
        ):
            await asyncio.sleep(55)
            protected = await condition(cluster)
            assert protected[:2] == ("False", "TailsLate")
            assert BACKLOG in protected.message
            assert "t:0" in protected.message
            assert samples(cluster, AGE)[0] >= 55


async def test_without_any_broker_the_status_stops_promising_tails(tmp_path):
    async with reporting_source(tmp_path) as cluster:
        for broker_id in list(cluster.three.brokers):
            await cluster.three.crash(broker_id, seen=False)
        await asyncio.sleep(155)
        assert "announced no newer tail" in (await cluster.status())["message"]
        assert (await condition(cluster)).status != "True"


async def test_without_a_writer_the_other_brokers_report_the_age(tmp_path):
    async with reporting_source(tmp_path) as cluster:
        await cluster.three.stop(0)
        await asyncio.sleep(5)
        await cluster.three.stop(1)
        await asyncio.sleep(5)
        await cluster.three.stop(2)
        await cluster.three.start(0)
        await asyncio.sleep(160)
        assert cluster.writer is None
        assert samples(cluster, AGE)[0] >= 160
        assert (await condition(cluster))[:2] == ("Unknown", "TailsNotAnnounced")
