"""Scenarios for consumers whose rack comes from their address. Tests and mutants share them."""

import asyncio

from tests.harness.brokers.raw_client import FETCH_V, fetch, row, values
from tests.harness.brokers.trio import TOPIC
from tests.harness.replica.follower_reads import END
from tests.harness.replica.racks import RACKS

from strandline_broker.api.follower_reads import MAX_FRUITLESS_REDIRECTS
from strandline_broker.api.rack_inference import INFER_AFTER_S, INFERRED_PAUSE_S
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

SUBNETS = "a=10.0.0.0/24,b=10.0.1.0/24,c=10.0.2.0/24"


def address_near(broker_id):
    return f"10.0.{broker_id}.7"


async def connect(
    zone, broker, *, software="apache-kafka-java", version="4.2.0", listener="PLAINTEXT", source=None
):
    """Connect a simulated client, by default from the follower's subnet."""
    client = await zone.three.made.connect(broker, listener, source or address_near(zone.follower_id))
    if software:
        names = {"client_software_name": software, "client_software_version": version}
        await client.ask(ApiKey.API_VERSIONS, 3, names)
    return client


async def read(client, offset=0, *, version=FETCH_V, rack="", epoch=-1):
    body = {**fetch(TOPIC, {0: offset}), "rack_id": rack}
    body["topics"][0]["partitions"][0]["current_leader_epoch"] = epoch
    return row(await client.ask(ApiKey.FETCH, version, body))


async def consumer_moves_to_its_zone(zone):
    client = await connect(zone, zone.leader)
    await asyncio.sleep(INFER_AFTER_S)  # the age of the connection does not count
    for _ in range(2):
        assert values(await read(client)), "a short job is redirected"
        await asyncio.sleep(INFER_AFTER_S * 0.6)
    assert (await read(client)).preferred_read_replica == zone.follower_id
    assert len(values(await read(await connect(zone, zone.follower)))) == END

    (third_id,) = set(zone.three.brokers) - {zone.leader_id, zone.follower_id}
    assert (await read(client, rack=RACKS[third_id])).preferred_read_replica == third_id


async def other_consumers_stay(zone):
    leader = zone.leader
    consumers = {
        "a broker": (await connect(zone, leader, listener="INTERNAL"), {}),
        "Fetch 10": (await connect(zone, leader), {"version": 10}),
        "an unknown client": (await connect(zone, leader, software="aiokafka"), {}),
        "an unnamed client": (await connect(zone, leader, software=None), {}),
        "the rack none": (await connect(zone, leader), {"rack": "none"}),
        "a rack without a broker": (await connect(zone, leader), {"rack": "d"}),
        "an unknown address": (await connect(zone, leader, source="10.9.0.7"), {}),
        "the leader's subnet": (await connect(zone, leader, source=address_near(zone.leader_id)), {}),
    }
    for wait_s in (0, INFER_AFTER_S + 1):
        await asyncio.sleep(wait_s)
        for name, (client, options) in consumers.items():
            assert values(await read(client, **options)), f"{name} is redirected"


async def old_librdkafka_stays(zone):
    old, fixed = [
        await connect(zone, zone.leader, software="librdkafka", version=version)
        for version in ("2.6.0", "2.6.1")
    ]
    await read(old)
    await read(fixed)
    await asyncio.sleep(INFER_AFTER_S + 1)
    for rack in ("", RACKS[zone.follower_id]):
        assert values(await read(old, rack=rack)), "a client that stalls at a follower is redirected"
        assert (await read(fixed, rack=rack)).preferred_read_replica == zone.follower_id


async def consumer_ignores_redirects(zone):
    client = await connect(zone, zone.leader)
    await read(client)
    await asyncio.sleep(INFER_AFTER_S + 1)
    assert (await read(client)).preferred_read_replica == zone.follower_id
    for offset in range(END):
        assert values(await read(client, offset)), "a redirect during the pause"
        await asyncio.sleep(INFERRED_PAUSE_S * 0.6)
    assert (await read(client, END)).preferred_read_replica == zone.follower_id, "the pause never ends"


async def slow_consumer_ignores_redirects(zone):
    """Each pause has ended before the consumer fetches again."""
    client = await connect(zone, zone.leader)
    await read(client)
    for _ in range(MAX_FRUITLESS_REDIRECTS + 1):
        await asyncio.sleep(INFERRED_PAUSE_S + 1)
        fetched = await read(client)
    assert values(fetched), "the consumer starves"


async def follower_sends_the_consumer_back(zone):
    """The follower does not wait for the age of its own connection, which may be new."""
    epoch = zone.replica.leader_epoch
    client = await connect(zone, zone.follower)
    zone.assert_sent_back(await read(client, END + 1, epoch=epoch))
    not_leader = ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert (await read(client, END + 1)).error_code == not_leader, "a client keeps stale metadata"
    assert (await read(client, END + 1, epoch=epoch, rack="none")).error_code == not_leader
    unknown_client = await connect(zone, zone.follower, software="aiokafka")
    assert (await read(unknown_client, END + 1, epoch=epoch)).error_code == not_leader


async def brokers_infer_different_racks(zone):
    """The follower sees a load balancer's address in the leader's subnet, so it must serve a consumer that returns."""
    client = await connect(zone, zone.follower, source=address_near(zone.leader_id))
    epoch = zone.replica.leader_epoch
    assert values(await read(client, epoch=epoch))
    await asyncio.sleep(INFER_AFTER_S + 1)
    zone.assert_sent_back(await read(client, epoch=epoch))
    await asyncio.sleep(INFERRED_PAUSE_S + 1)
    assert values(await read(client, epoch=epoch)), "the consumer is redirected forever"


SCENARIOS = (
    consumer_moves_to_its_zone,
    other_consumers_stay,
    old_librdkafka_stays,
    consumer_ignores_redirects,
    slow_consumer_ignores_redirects,
    follower_sends_the_consumer_back,
    brokers_infer_different_racks,
)
