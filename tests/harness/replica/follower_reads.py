"""Scenarios in which a consumer with a rack must leave its follower, or must stay. Tests and mutants share them."""

import asyncio

from tests.harness.brokers.in_process import now, until
from tests.harness.brokers.raw_client import FETCH_V, fetch, row, values
from tests.harness.brokers.trio import TOPIC, ask
from tests.harness.replica.racks import MIN_ISR_2, RACKS, everywhere, in_racks, leader_and_follower
from tests.virtual.unavailable_store import BrokerStore
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.api.follower_reads import (
    CLOSE_STAGGER_S,
    MAX_FRUITLESS_REDIRECTS,
    OVERDUE_S,
    REDIRECT_PAUSE_S,
    WRONG_RACK_PAUSE_S,
)
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

END = 2
"""The number of records with which each scenario starts."""
_LONG_MS = 19_000


class Zone:
    """A partition's leader, the follower in the consumer's rack, and a connection to each."""

    async def start(self, three):
        self.three = three
        await three.made.create_topic(TOPIC, config={**MIN_ISR_2, "retention.ms": "-1"}, replicas=3)
        self.leader, follower = await leader_and_follower(three)
        self.leader_id, self.follower_id = self.leader.config.broker_id, follower.config.broker_id
        (self.third_id,) = set(three.brokers) - {self.leader_id, self.follower_id}
        await three.stop(self.follower_id)
        self.follower_store = BrokerStore(three.made.store)
        self.follower = await three.start(self.follower_id, store=self.follower_store)
        await three.in_sync(3)
        assert await three.write(b"a", b"b") == [0, 0]
        await everywhere(three, END)
        self.replica = three.partition(self.follower_id)
        await until(lambda: self.replica.high_watermark == END)
        self.at_leader = await three.made.connect(self.leader)
        self.at_follower = await three.made.connect(self.follower)

    async def request(self, client, offsets, **fields):
        body = {**fetch(TOPIC, offsets), "rack_id": RACKS[self.follower_id], **fields}
        return await client.ask(ApiKey.FETCH, FETCH_V, body)

    async def fetch(self, client, offset, **fields):
        return row(await self.request(client, {0: offset}, **fields))

    async def request_in_epoch(self, client, rack, offset, **fields):
        """Fetch with the leader epoch that the follower has applied."""
        body = {**fetch(TOPIC, {0: offset}), "rack_id": rack, **fields}
        body["topics"][0]["partitions"][0]["current_leader_epoch"] = self.replica.leader_epoch
        return await client.ask(ApiKey.FETCH, FETCH_V, body)

    async def fetch_in_epoch(self, client, rack):
        return row(await self.request_in_epoch(client, rack, 0))

    async def park(self, **fields):
        """Return the task of an incremental fetch that waits at the follower, and whose partition is idle."""
        opened = await self.request(self.at_follower, {0: END}, session_epoch=0, **fields)
        assert row(opened).preferred_read_replica == -1
        session = {"session_id": opened.session_id, "session_epoch": 1, "max_wait": _LONG_MS}
        parked = asyncio.create_task(self.request(self.at_follower, {}, **session, **fields))
        await until(lambda: self.follower.handlers.fetch.parked_count == 1)
        return parked

    async def reassign(self, replicas):
        topics = [{"name": TOPIC, "partitions": [{"partition_index": 0, "replicas": replicas}]}]
        await ask(self.three, ApiKey.ALTER_PARTITION_REASSIGNMENTS, 0, {"topics": topics, "timeout": 5000})

    def cut_replication(self):
        machines = self.three.made.machines
        machines.network.cut(machines.host(self.follower_id), machines.host(self.leader_id))

    def heal_replication(self):
        machines = self.three.made.machines
        machines.network.heal(machines.host(self.follower_id), machines.host(self.leader_id))

    def assert_sent_back(self, fetched):
        outcome = (fetched.error_code, fetched.preferred_read_replica, values(fetched))
        assert outcome == (0, self.leader_id, []), "the consumer is not redirected to the leader"

    async def assert_woken(self, parked, within_s):
        began = now()
        response = await parked
        assert now() - began < within_s, "the fetch stays parked"
        assert response.responses, "the consumer is not redirected to the leader"
        self.assert_sent_back(row(response))


def run_in_zone(scenario, directory, rack_subnets=""):
    async def main():
        async with in_racks(directory, rack_subnets=rack_subnets) as three:
            zone = Zone()
            await zone.start(three)
            await scenario(zone)

    run_on_virtual_time(main())


async def follower_leaves_the_isr(zone):
    parked = await zone.park(isolation_level=1)
    zone.cut_replication()
    await zone.follower._registration.drain()  # the leader removes a draining follower at once
    await zone.three.in_sync(2)
    await zone.assert_woken(parked, 0.1)

    began = now()
    zone.assert_sent_back(await zone.fetch(zone.at_follower, 0, max_wait=_LONG_MS))
    assert 0.1 <= now() - began < 0.2, "the redirect has the wrong delay"
    without_rack = await zone.fetch(zone.at_follower, 0, rack_id="")
    assert without_rack.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER

    repair = await zone.three.made.connect(zone.follower, "INTERNAL")
    assert len(values(await zone.fetch(repair, 0, rack_id=""))) == END, "a repair gets no records"
    beyond_end = await zone.fetch(repair, END + 1)
    assert beyond_end.preferred_read_replica == -1, "a repair gets a redirect in place of its error"


async def follower_loses_the_leader_and_the_store(zone):
    parked = await zone.park()
    zone.follower_store.cut_off()
    zone.cut_replication()
    await zone.assert_woken(parked, 3.5)
    assert zone.follower_id in zone.follower.view.partition(TOPIC, 0).isr_ids


async def disk_of_the_follower_hangs(zone):
    """The follower cannot save the state that removes it from the ISR, and waits for no response of its leader."""
    for pool in zone.follower.pools.values():
        pool.stalled = True
    await zone.three.write(b"c", acks=1)
    await zone.three.in_sync(2)
    await asyncio.sleep(0.1)
    assert zone.follower.replica_manager.has_unsaved_state
    zone.assert_sent_back(await zone.fetch(zone.at_follower, END))


async def leader_dies(zone):
    parked = await zone.park()
    await zone.three.crash(zone.leader_id, seen=False)
    rows = [fetched for topic in (await parked).responses for fetched in topic.partitions]
    assert all(fetched.preferred_read_replica == -1 for fetched in rows), "a redirect to a dead leader"


async def offset_is_outside_the_log(zone):
    topics = [{"name": TOPIC, "partitions": [{"partition_index": 0, "offset": 1}]}]
    await zone.at_leader.ask(ApiKey.DELETE_RECORDS, 2, {"topics": topics, "timeout": 5000})
    for offset in (END + 1, 0):
        zone.assert_sent_back(await zone.fetch(zone.at_follower, offset))
        assert (await zone.fetch(zone.at_leader, offset)).error_code == ErrorCode.OFFSET_OUT_OF_RANGE
    await zone.fetch(zone.at_leader, END)
    assert zone.three.partition(zone.leader_id).misses.jump_after(0) == range(1, END)


async def follower_cannot_read(zone):
    """The follower stays in the ISR, so only the consumer's returns tell the leader that something is wrong."""
    zone.replica.log.fail("injected")
    for _ in range(MAX_FRUITLESS_REDIRECTS):
        assert (await zone.fetch(zone.at_leader, 0)).preferred_read_replica == zone.follower_id
        zone.assert_sent_back(await zone.fetch(zone.at_follower, 0))
    for offset in range(END):
        assert values(await zone.fetch(zone.at_leader, offset)), "the consumer is redirected forever"
    await asyncio.sleep(REDIRECT_PAUSE_S)
    assert (await zone.fetch(zone.at_leader, END)).preferred_read_replica == zone.follower_id


async def consumer_returns_after_each_response(zone):
    """kafka-python does so, and must still read from its follower."""
    for offset in (0, 0, 1, 1, END, END, END, END):
        fetched = await zone.fetch(zone.at_leader, offset)
        assert fetched.preferred_read_replica == zone.follower_id, "the leader keeps the consumer"


async def consumer_comes_to_the_wrong_rack(zone):
    third_rack = RACKS[zone.third_id]
    for rack in (RACKS[zone.follower_id], "elsewhere", ""):
        assert values(await zone.fetch_in_epoch(zone.at_follower, rack)), "no replica is nearer"
    without_epoch = await zone.fetch(zone.at_follower, 0, rack_id=third_rack)
    assert values(without_epoch), "a consumer without an epoch is redirected"
    for rack in (RACKS[zone.leader_id], third_rack):
        client = await zone.three.made.connect(zone.follower)
        zone.assert_sent_back(await zone.fetch_in_epoch(client, rack))
        assert values(await zone.fetch_in_epoch(client, rack)), "the consumer is redirected forever"
    await asyncio.sleep(WRONG_RACK_PAUSE_S)
    zone.assert_sent_back(await zone.fetch_in_epoch(client, third_rack))

    await zone.reassign([zone.third_id, zone.follower_id, zone.leader_id])
    await zone.three.stop(zone.leader_id)
    await until(lambda: zone.replica.leader_id == zone.third_id)
    zone.leader_id = zone.third_id
    zone.assert_sent_back(await zone.fetch_in_epoch(client, third_rack))


async def wrong_rack_has_a_silent_leader(zone):
    await zone.three.made.stop_controller()
    zone.cut_replication()
    await asyncio.sleep(OVERDUE_S + 1)
    fetched = await zone.fetch_in_epoch(zone.at_follower, RACKS[zone.third_id])
    assert values(fetched), "a redirect to a dead leader"

    zone.heal_replication()
    await asyncio.sleep(1)
    zone.assert_sent_back(await zone.fetch_in_epoch(zone.at_follower, RACKS[zone.third_id]))


async def own_rack_has_no_in_sync_replica(zone):
    """The consumer's session stays in the wrong rack until the replica in its own rack has caught up."""
    rack = RACKS[zone.third_id]
    await zone.three.stop(zone.third_id)
    await until(lambda: zone.third_id not in zone.follower.view.partition(TOPIC, 0).isr_ids)
    opened = await zone.request_in_epoch(zone.at_follower, rack, END, session_epoch=0)
    assert row(opened).preferred_read_replica == -1, "no replica is nearer"
    session = {"session_id": opened.session_id, "session_epoch": 1, "max_wait": _LONG_MS}
    parked = asyncio.create_task(zone.request(zone.at_follower, {}, rack_id=rack, **session))
    await until(lambda: zone.follower.handlers.fetch.parked_count == 1)

    await zone.three.start(zone.third_id)
    await until(lambda: zone.third_id in zone.follower.view.partition(TOPIC, 0).isr_ids)
    await zone.three.write(b"c")
    await zone.assert_woken(parked, 1)


async def wrong_rack_has_not_applied_an_election(zone):
    for pool in zone.follower.pools.values():
        pool.stalled = True
    await zone.three.crash(zone.leader_id)
    await until(lambda: zone.follower.view.partition(TOPIC, 0).leader not in (-1, zone.leader_id))
    assert zone.replica.leader_id == zone.leader_id
    fetched = await zone.fetch_in_epoch(zone.at_follower, RACKS[zone.third_id])
    assert values(fetched), "a redirect to a dead leader"


async def replica_moves_away(zone):
    await zone.reassign([broker_id for broker_id in zone.three.isr() if broker_id != zone.follower_id])
    await until(lambda: zone.three.partition(zone.follower_id) is None)
    zone.assert_sent_back(await zone.fetch(zone.at_follower, 0))


async def follower_stops(zone):
    """The ISR cannot spare the follower, so it remains a member while it stops."""
    await zone.three.stop(zone.third_id)
    parked = await zone.park()
    stopping = asyncio.create_task(zone.three.stop(zone.follower_id))
    await zone.assert_woken(parked, 0.1)
    await asyncio.sleep(2.5)
    assert zone.follower.server.metrics.closed["shutdown"] == 0, "the follower has not waited"
    zone.assert_sent_back(await zone.fetch(zone.at_follower, END))
    assert values(await zone.fetch(zone.at_leader, 0)), "a redirect to a stopping follower"
    await stopping


async def follower_dies(zone):
    busy, unrelated = [await zone.three.made.connect(zone.leader) for _ in range(2)]
    for client in (zone.at_leader, busy):
        assert (await zone.fetch(client, END)).preferred_read_replica == zone.follower_id
    waiting = asyncio.create_task(zone.fetch(busy, END, rack_id="", max_wait=8_000))
    await zone.three.crash(zone.follower_id, seen=False)
    await until(lambda: zone.follower_id in zone.leader.view.fenced_brokers())
    closed = zone.leader.server.metrics.closed
    await asyncio.sleep(0.9 + CLOSE_STAGGER_S * zone.leader_id)
    assert closed["idle"] == 0
    await asyncio.sleep(0.7)
    closed_count = closed["idle"]
    await asyncio.gather(waiting, return_exceptions=True)
    assert closed_count == 1, "not exactly the idle connection is closed"
    assert await zone.at_leader.closed()
    assert values(await zone.fetch(unrelated, 0))


SCENARIOS = (
    follower_leaves_the_isr,
    follower_loses_the_leader_and_the_store,
    disk_of_the_follower_hangs,
    leader_dies,
    offset_is_outside_the_log,
    follower_cannot_read,
    consumer_returns_after_each_response,
    consumer_comes_to_the_wrong_rack,
    wrong_rack_has_a_silent_leader,
    own_rack_has_no_in_sync_replica,
    wrong_rack_has_not_applied_an_election,
    replica_moves_away,
    follower_stops,
    follower_dies,
)
