"""Reads the metrics of a running broker."""

from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample
from tests.real.clusters import StrandlineCluster
from tests.real.systems import HOST
from tests.real.urls import read_url


def samples(cluster: StrandlineCluster, broker_id: int, name: str) -> list[Sample]:
    """Return the series of one broker's metric."""
    text = read_url(f"http://{HOST}:{cluster.http_port(broker_id)}/metrics").decode()
    lines = [line for line in text.splitlines() if line.startswith(name)]
    return [
        sample for family in text_string_to_metric_families("\n".join(lines)) for sample in family.samples
    ]
