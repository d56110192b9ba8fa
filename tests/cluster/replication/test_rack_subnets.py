"""With `rack_subnets`, brokers infer the racks of consumers, count bytes by zone, and report unknown racks."""

import asyncio

import pytest
from tests.harness.brokers.raw_client import values
from tests.harness.brokers.trio import trio
from tests.harness.replica.follower_reads import Zone, run_in_zone
from tests.harness.replica.inferred_racks import SCENARIOS, SUBNETS, address_near, connect, read
from tests.harness.replica.racks import RACKS, in_racks
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.api.rack_inference import INFER_AFTER_S
from strandline_broker.problems import Kind
from strandline_broker.server.rack_watch import CHECK_INTERVAL_S
from strandline_protocol.apis import ApiKey


def totals(counters):
    return {zone.value: counter.total for zone, counter in counters.items()}


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_inference(scenario, tmp_path):
    run_in_zone(scenario, tmp_path, SUBNETS)


@pytest.mark.parametrize("has_subnets", [True, False])
async def test_neither_subnets_nor_follower_reads_alone_redirect(has_subnets, tmp_path):
    brokers = trio(tmp_path, RACKS, rack_subnets=SUBNETS) if has_subnets else in_racks(tmp_path)
    async with brokers as three:
        zone = Zone()
        await zone.start(three)
        client = await connect(zone, zone.leader)
        await read(client)
        await asyncio.sleep(INFER_AFTER_S + 1)
        assert values(await read(client))
        assert (totals(zone.leader.server.metrics.client_bytes)["other"] > 0) == has_subnets


def test_every_byte_is_counted_in_the_zone_of_its_peer(tmp_path):
    async def scenario(zone):
        metrics = zone.leader.server.metrics
        for source, rack, expected in (
            (address_near(zone.leader_id), "", "same"),
            (address_near(zone.follower_id), "none", "other"),
            (address_near(zone.follower_id), RACKS[zone.leader_id], "other"),
            ("10.9.0.7", RACKS[zone.leader_id], "same"),
            ("10.9.0.7", RACKS[zone.follower_id], "other"),
            ("10.9.0.7", "misspelled", "unknown"),
            ("10.9.0.7", "", "unknown"),
        ):
            client = await connect(zone, zone.leader, source=source)
            await read(client, rack=rack)
            before = totals(metrics.client_bytes)
            await read(client, rack=rack)
            after = totals(metrics.client_bytes)
            assert [name for name in after if after[name] > before[name]] == [expected], (source, rack)

        await zone.three.write(bytes(100_000))
        replication = totals(metrics.replication_bytes)
        assert replication["same"] == 0
        assert 200_000 < replication["other"] < 220_000
        counted = sum(replication.values()) + sum(totals(metrics.client_bytes).values())
        assert counted == metrics.bytes_in + metrics.bytes_out

    run_in_zone(scenario, tmp_path, SUBNETS)


async def test_a_rack_from_the_operator_applies_to_open_connections(tmp_path):
    placement = tmp_path / "placement"
    settings = {
        "rack_subnets": "a=10.0.0.0/24",
        "placement_file": str(placement),
        "placement_wait_ms": "0",
    }
    async with trio(tmp_path, **settings) as three:
        broker = three.brokers[0]
        client = await three.made.connect(broker, source="10.0.0.7")
        for has_rack in (False, True):
            await asyncio.sleep(2 * CHECK_INTERVAL_S)
            await client.ask(ApiKey.METADATA, 12, {"topics": None})
            assert (totals(broker.server.metrics.client_bytes)["same"] > 0) == has_rack
            assert any(problem.kind is Kind.UNKNOWN_RACK for problem in broker.problems) != has_rack
            placement.write_text('{"rack": "a"}')


def test_a_new_pod_is_given_time_to_receive_its_rack(tmp_path, monkeypatch):
    monkeypatch.setattr("strandline_broker.server.rack_watch._RACK_WAIT_S", 2.5 * CHECK_INTERVAL_S)

    async def scenario():
        async with trio(tmp_path, RACKS, rack_subnets=SUBNETS) as three:
            await three.stop(1)
            await three.start(1, rack="", pod_address="10.0.1.9")
            await asyncio.sleep(2 * CHECK_INTERVAL_S)
            assert list(three.brokers[0].problems) == []
            await asyncio.sleep(2 * CHECK_INTERVAL_S)
            assert [problem.kind for problem in three.brokers[0].problems] == [Kind.UNKNOWN_RACK]

    run_on_virtual_time(scenario())


@pytest.mark.parametrize(
    ("racks", "causes"),
    [
        (RACKS, []),
        (("a", "b", "C"), ["rack_subnets names c, but the brokers are in C, a, b"]),
        ((), ["rack_subnets names a, b, c, but the brokers have no racks"]),
    ],
)
async def test_a_rack_is_unknown_only_if_no_running_or_stopped_broker_has_it(racks, causes, tmp_path):
    async with trio(tmp_path, racks, rack_subnets=f"{SUBNETS},none=10.0.0.0/28") as three:
        await three.stop(1)
        await asyncio.sleep(2 * CHECK_INTERVAL_S)
        problems = three.brokers[0].problems
        assert [problem.cause for problem in problems if problem.kind is Kind.UNKNOWN_RACK] == causes
