"""The messages in the pages on reasons and on Kubernetes backups are real, and their remedies work.

Each scenario belongs to one section. It causes a fault on virtual time, reads the status as the command line does, and
applies the section's remedy, after which the status must be clean. What it has read must equal the section's `text` blocks,
apart from line breaks, the names of incidents and `...`. A failure prints the blocks to paste into the page's source.
"""

import asyncio
import copy
import random
import re
import textwrap

import pytest
from tests.harness.brokers.problem_polls import problems_of
from tests.harness.brokers.trio import patch_spec
from tests.harness.manual.pages import ROOT, Command
from tests.simulation.bucket import Bucket
from tests.simulation.sickness import sick
from tests.simulation.timed.timed_cluster import TOPIC as ORDERS
from tests.simulation.timed.timed_cluster import run_timed

from strandline_cli.store import summary
from strandline_cli.store.incidents import awaited_actions, incidents_of
from strandline_cluster.model import ANNOTATION_ACCEPT, CLUSTER, PARTITION_SET, TOPIC
from strandline_cluster.stores.patches import swap_annotation
from strandline_operator.controller.runtime.health_poller import HealthPoller

PAGES = ("reference/reasons.md", "guides/kubernetes-backup.md")
EXAMPLES = {}
"""The scenario and the options of its cluster, by the heading of its section."""
# The name of an incident, and which broker notices a restore first and how, depend on the order of events.
_VARIABLE = re.compile(
    r"(?:(?<=accept[= ])|(?<=recover-from=))[\w/-]+|(?<=Lease of broker )\d has an earlier stamp(?: than its volume)?"
)
_TIMEOUT_S = 180


class OnCall:
    """Reads the statuses of a cluster whose brokers the operator polls, and changes its objects."""

    def __init__(self, timed):
        self.timed, self.cluster, self.nodes = timed, timed.cluster, timed.nodes
        self.store = self.cluster.admin_store()
        self.blocks = []
        self.blocked_http_ports = set()
        self.start_polls()

    def start_polls(self):
        host = self.cluster.controllers[0]
        host.process.spawn(HealthPoller(host.controller, self._poll, self.timed.loop.time).run())

    async def _poll(self, lease, path):
        broker = self.nodes[lease.broker_id].broker
        if broker is None or lease.broker_id in self.blocked_http_ports:
            raise TimeoutError
        return problems_of(broker, path)

    def _objects(self):
        return [obj for kind in (CLUSTER, TOPIC) for obj in self.cluster.server.list_objects(kind)[0]]

    def _incidents(self):
        return incidents_of(*(obj["status"] for obj in reversed(self._objects())))

    def status_lines(self):
        return summary.problems(self._objects())

    async def read_status(self, *starts, settle_s=11):
        """Record the lines that begin with `starts`. Within `settle_s`, every broker's report reaches the status."""

        def lines():
            return [line for line in self.status_lines() if line.startswith(starts)]

        await self.timed.until(lambda: len(lines()) >= len(starts), _TIMEOUT_S, starts)
        await asyncio.sleep(settle_s)
        self.blocks.append(lines())

    async def read_incidents(self):
        """Record the lines of `strandline recover`."""
        await self.timed.until(self._incidents, _TIMEOUT_S, "an incident")
        self.blocks.append(awaited_actions(self._incidents()))

    async def accept(self, prefix=""):
        (name,) = (incident.name for incident in self._incidents() if incident.name.startswith(prefix))
        await swap_annotation(self.store, CLUSTER, self._objects()[0], ANNOTATION_ACCEPT, name)

    async def configure_topic(self, config):
        await patch_spec(self.store, TOPIC, ORDERS, "config", {"min.insync.replicas": "2", **config})

    async def until_healthy(self):
        await self.timed.until(lambda: not self.status_lines(), _TIMEOUT_S, "a clean status")
        count = len(self.timed.writes)
        await self.timed.until(lambda: len(self.timed.writes) > count, _TIMEOUT_S, "a write")


def example(heading, *, brokers=3, has_bucket=False, **settings):
    """Register the scenario of a section. `settings` are those of the brokers."""

    def prepare(cluster):
        cluster.name = "demo"
        cluster.broker_settings |= settings
        if has_bucket:
            cluster.bucket = Bucket(cluster.loop, cluster.network.links, random.Random(0), cluster.journal)

    def register(scenario):
        EXAMPLES[heading] = scenario, {"brokers": brokers, "min_isr": min(brokers, 2), "prepare": prepare}
        return scenario

    return register


@example("WaitingForBrokers")
async def brokers_die(on_call):
    on_call.nodes[2].kill()
    await on_call.read_status("Cluster demo")
    on_call.nodes[1].kill()
    await on_call.read_status("Topic orders: PartitionsUnderMinIsr")
    for node in on_call.nodes:
        node.start()


@example("BrokerDemoted")
async def one_volume_is_slow(on_call):
    with sick("volume-125ms", on_call.nodes[2]):
        await on_call.read_status("Cluster demo: BrokerDemoted", settle_s=0)
    await on_call.nodes[2].stop()
    on_call.nodes[2].start()


@example("NotEnoughBrokers")
async def a_topic_has_too_many_replicas(on_call):
    await on_call.cluster.create_topic("payments", 1, 5, {})
    await on_call.read_status("Topic payments: NotEnoughBrokers", settle_s=0)
    await patch_spec(on_call.store, TOPIC, "payments", "replicas", 3)


@example("InvalidConfig", brokers=2)
async def a_setting_is_misspelled(on_call):
    await on_call.configure_topic({"retension.ms": "86400000"})
    await on_call.read_status("Topic orders: InvalidConfig", settle_s=0)
    await on_call.configure_topic({"retention.ms": "86400000"})


@example("PartitionUnavailable", brokers=1)
async def the_only_volume_is_full(on_call):
    disk = on_call.nodes[0].disk
    capacity, disk.capacity = disk.capacity, 0
    await on_call.read_status(
        "Topic orders: PartitionUnavailable", "Cluster demo: RequestsFailing", settle_s=0
    )
    disk.capacity = capacity
    await asyncio.sleep(1)
    on_call.nodes[0].broker.tasks.failures.clear()  # Background writes fail on a full volume.


@example("ConnectionsFailing", brokers=1, max_connections="10")
async def an_application_leaks_connections(on_call):
    clients = [on_call.timed.new_client(f"app-{number}") for number in range(12)]

    async def keep_connecting(client):
        while True:
            await client.refresh()
            await asyncio.sleep(3)

    for client in clients:
        client.process.on_end(on_call.cluster.network)
        client.process.spawn(keep_connecting(client))
    await on_call.read_status("Cluster demo: ConnectionsFailing", settle_s=0)
    for client in clients:
        client.process.kill()


@example("BrokersNotReporting", brokers=1)
async def the_http_port_is_blocked(on_call):
    on_call.blocked_http_ports.add(0)
    await on_call.read_status("Cluster demo: BrokersNotReporting", settle_s=0)
    on_call.blocked_http_ports.clear()


@example("DiskStalled")
async def a_volume_hangs(on_call):
    on_call.nodes[1].speed.hangs_until = on_call.timed.loop.time() + 25
    await on_call.read_status("Cluster demo: DiskStalled", settle_s=0)


@example("SlowAcknowledgements", brokers=1)
async def every_volume_is_slow(on_call):
    with sick("volume-500ms", *on_call.nodes):
        await on_call.read_status("Cluster demo: SlowAcknowledgements", settle_s=0)


@example("UploadsFailing", brokers=1, has_bucket=True, tiering_max_unuploaded_age_ms="60000")
async def the_bucket_denies_uploads(on_call):
    on_call.cluster.bucket.set_faults(["broker-0"], {"REFUSED": 1.0}, "put segment")
    await on_call.read_status("Cluster demo: UploadsFailing", settle_s=0)
    on_call.cluster.bucket.heal()


@example("After a restore of etcd")
async def etcd_is_restored(on_call):
    await on_call.configure_topic({"retention.ms": "3600000"})
    await asyncio.sleep(2)
    backup = on_call.cluster.server.snapshot()
    await on_call.configure_topic({"retention.ms": "2592000000"})
    await asyncio.sleep(10)
    on_call.nodes[2].kill()
    on_call.cluster.server.restore(backup, bump=True)
    await on_call.read_status("Cluster demo: StoreIsOlder", settle_s=22)
    on_call.nodes[2].start()
    await on_call.read_status("Cluster demo: RecoveryHeld", settle_s=2)
    await on_call.configure_topic({"retention.ms": "2592000000"})


@example("After a restore of all volumes")
async def all_volumes_are_restored(on_call):
    snapshots = [copy.copy(node.disk).crash(random.Random(0)) for node in on_call.nodes]
    await asyncio.sleep(10)
    for node, snapshot in zip(on_call.nodes, snapshots, strict=True):
        node.wipe()
        node.disk = snapshot
        node.start()
    await on_call.read_status("Cluster demo: PartitionsOffline", settle_s=22)
    await on_call.configure_topic({"unclean.leader.election.enable": "true"})
    await on_call.accept()


@example("Lost PartitionSets")
async def a_partition_set_is_deleted(on_call):
    (lost,) = (part for part in on_call.cluster.partition_sets() if part.topic_name == ORDERS)
    on_call.cluster.server.delete_if(PARTITION_SET, lost.name, lost.uid, ())
    await on_call.read_status("Cluster demo: PartitionsLost", settle_s=4)
    await on_call.accept("write-back-")


@example(
    "After a restore of objects and volumes",
    brokers=1,
    has_bucket=True,
    tiering_max_unuploaded_age_ms="10000",
)
async def everything_but_the_bucket_is_restored(on_call):
    (node,) = on_call.nodes
    backup, snapshot = on_call.cluster.server.snapshot(), copy.copy(node.disk).crash(random.Random(0))
    await asyncio.sleep(130)
    node.wipe()
    node.disk = snapshot
    on_call.cluster.controllers[0].kill()
    on_call.cluster.server.restore(backup, bump=True)
    on_call.cluster.controllers[0].start()
    node.start()
    await asyncio.sleep(1)
    on_call.start_polls()
    await on_call.read_incidents()
    await on_call.accept()


def documented_blocks():
    """Return the `text` blocks of each section that has any, by its heading."""
    blocks_by_heading = {}
    for page in PAGES:
        text = (ROOT / "docs" / page).read_text(encoding="utf-8")
        for section in re.split(r"^#+ ", text, flags=re.MULTILINE):
            if blocks := re.findall(r"```text\n(.*?)```", section, re.DOTALL):
                blocks_by_heading[section.partition("\n")[0]] = blocks
    return blocks_by_heading


def wrap(line):
    return textwrap.fill(line, 120, subsequent_indent="  ", break_on_hyphens=False, break_long_words=False)


def comparable(blocks):
    return "\n".join(_VARIABLE.sub("*", " ".join(block.split())) for block in blocks)


@pytest.mark.parametrize("heading", EXAMPLES)
def test_a_section_shows_the_real_message_and_its_remedy_works(heading):
    scenario, options = EXAMPLES[heading]
    printed = []

    async def fail_and_repair(timed):
        on_call = OnCall(timed)
        await scenario(on_call)
        await on_call.until_healthy()
        printed.extend("\n".join(map(wrap, lines)) for lines in on_call.blocks)

    run_timed(fail_and_repair, interval_s=2.0, **options)
    shown = Command(heading, "strandline status", comparable(documented_blocks().get(heading, ())))
    assert shown.matches(comparable(printed)), "\n\n".join(printed)


def test_every_message_has_a_scenario():
    assert documented_blocks().keys() == EXAMPLES.keys()
