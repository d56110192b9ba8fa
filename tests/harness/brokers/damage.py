"""Damages the files of in-process brokers, and observes their repairs."""

from tests.harness.brokers.trio import TOPIC, Trio
from tests.virtual.sim_disk import Inode

from strandline_broker.api.handlers.api_versions import ApiVersionsHandler
from strandline_broker.api.rack_inference import JAVA_SOFTWARE
from strandline_broker.problems import Kind
from strandline_broker.server.broker import Broker


def files(three: Trio, broker_id: int) -> dict[str, Inode]:
    """Return the files on a broker's volume by path, in order."""
    return dict(sorted(three.made.disk(broker_id).files()))


def segment_with(three: Trio, broker_id: int, text: bytes) -> Inode:
    """Return the segment file of the topic that contains these bytes."""
    (found,) = (
        inode
        for path, inode in files(three, broker_id).items()
        if path.startswith(f"{TOPIC}-") and path.endswith(".log") and text in inode.data
    )
    return found


def flip_in(three: Trio, broker_id: int, text: bytes) -> None:
    """Flip one bit of the record that contains these bytes."""
    inode = segment_with(three, broker_id, text)
    inode.flip(inode.data.index(text))


def damage_reports(broker: Broker) -> list[str]:
    """Return the causes of a broker's `ReplicaDamaged` problems."""
    return [problem.cause for problem in broker.problems if problem.kind is Kind.REPLICA_DAMAGED]


def repairs(broker: Broker) -> list[str]:
    """Return what a broker has repaired."""
    return [incident.what for incident in broker.problems.incidents if not incident.lost]


def losses(three: Trio) -> list[str]:
    """Return what the running brokers have reported as lost."""
    incidents = (incident for broker in three.brokers.values() for incident in broker.problems.incidents)
    return [incident.what for incident in incidents if incident.lost]


def send_batches_unverified(monkeypatch) -> None:
    """Make brokers send damaged batches as Kafka's do, by taking every client for Java's, so that a reader must notice."""
    handle = ApiVersionsHandler.handle

    def handle_as_java(self, connection, header, frame):
        connection.client_software = (JAVA_SOFTWARE, "4.2.0")
        return handle(self, connection, header, frame)

    monkeypatch.setattr(ApiVersionsHandler, "handle", handle_as_java)
