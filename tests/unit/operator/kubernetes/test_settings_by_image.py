"""A Lease outlasts its broker's image, so it does not always show which settings the wanted image accepts."""

import pytest
from tests.harness.operator.kubernetes.builders import SETTINGS, cluster_of

from strandline_cluster.formats import FORMAT_9, FORMAT_10
from strandline_cluster.model import BrokerLease
from strandline_operator.kubernetes.blueprint import CONTAINER, blueprint_of
from strandline_operator.kubernetes.chosen_settings import TAIL_INTERVAL
from strandline_operator.kubernetes.objects import children
from strandline_operator.kubernetes.plan import key_of
from strandline_operator.kubernetes.pods import POD_INDEX_LABEL


class Brokers:
    """The objects, pods and Leases of a Cluster whose spec asks for tails."""

    def __init__(self, count):
        self._count = count
        self._observed, self._pods, self._leases = {}, {}, {}

    def run(self, broker_id, image, format_version, *, is_ready):
        self._pods[broker_id] = {
            "metadata": {"name": f"demo-broker-{broker_id}", "labels": {POD_INDEX_LABEL: str(broker_id)}},
            "spec": {"containers": [{"name": CONTAINER, "image": image}]},
            "status": {"containerStatuses": [{"name": CONTAINER, "ready": is_ready}]},
        }
        self._leases[broker_id] = BrokerLease(broker_id, "run", 1, {}, format_version=format_version)

    def apply(self, image):
        """Reconcile the Cluster with an image, and return whether its brokers get the setting."""
        spec = {"replicas": self._count, "image": image, "brokerConfig": {TAIL_INTERVAL: 10_000}}
        blueprint = blueprint_of(
            cluster_of(spec), "shop", SETTINGS, self._observed, self._pods.values(), None, self._leases
        )
        self._observed = {key_of(child): child for child in children(blueprint)}
        return TAIL_INTERVAL in blueprint.chosen_settings.settings


@pytest.mark.parametrize(
    ("count", "old_image"), [(1, "example.org/strandline:0.6.0"), (3, "example.org/strandline:4df1b4c2")]
)
def test_the_rollback_of_a_failed_upgrade_withholds_the_setting_again(count, old_image):
    brokers = Brokers(count)
    for broker_id in range(count):
        brokers.run(broker_id, old_image, FORMAT_9, is_ready=True)
    assert not brokers.apply(old_image)
    assert brokers.apply(SETTINGS.image)
    brokers.run(0, SETTINGS.image, FORMAT_10, is_ready=False)

    assert not brokers.apply(old_image)
    brokers.run(0, old_image, FORMAT_10, is_ready=False)  # The broker has not renewed its Lease yet.
    assert not brokers.apply(old_image)


def test_an_image_with_its_own_version_numbers_keeps_the_setting_while_a_broker_is_down():
    image, brokers = "example.org/own-build:0.1.0", Brokers(1)
    brokers.apply(image)
    brokers.run(0, image, FORMAT_10, is_ready=True)
    assert brokers.apply(image)
    brokers.run(0, image, FORMAT_10, is_ready=False)
    assert brokers.apply(image)
    assert brokers.apply(image)
