"""The status lists each safeguard that a Cluster has given up, and nothing for production.yaml."""

import pytest
from tests.harness.open_cluster import opened
from tests.harness.operator.clusters.production_stage import PRODUCTION
from tests.harness.operator.kubernetes.builders import blueprint_of_spec

from strandline_operator.clusters.risks import platform_risks
from strandline_operator.controller.status.risks import cluster_risks


def risks_of(change):
    blueprint = blueprint_of_spec(PRODUCTION["spec"] | change)
    risks = cluster_risks(blueprint.cluster, (), platform_risks(blueprint))
    return [f"{risk.reason}: {risk.message}" for risk in risks]


def test_production_gives_up_nothing():
    assert risks_of({}) == []


@pytest.mark.parametrize(
    ("change", "text"),
    [
        (opened({}), "OpenListener: listener PLAIN"),
        ({"tiering": None}, "NoBucket: "),
        ({"replicas": 1}, "OneCopy: there is one broker"),
        ({"config": {"min.insync.replicas": 1}}, "OneCopy: spec.config"),
        ({"rack": None}, "NoZones: "),
        ({"rack": {"topologyKey": "kubernetes.io/hostname"}}, "NoZones: "),
        (
            {"listeners": [{"name": "A", "port": 9092, "authentication": {"type": "scram-sha-512"}}]},
            "has no TLS",
        ),
        ({"interBrokerEncryption": "None"}, "WeakerSetting: interBrokerEncryption"),
        ({"authorization": {"type": "simple", "allowEveryoneIfNoAclFound": True}}, "allowEveryone"),
        ({"authorization": {"type": "simple", "superUsers": ["ANONYMOUS"]}}, "ANONYMOUS is a super user"),
        ({"flush": "Replicated"}, "WeakerSetting: flush"),
        ({"retentionGracePeriod": "0s"}, "WeakerSetting: retentionGracePeriod"),
        ({"bootstrap": {"fromBucket": "Never"}}, "WeakerSetting: bootstrap.fromBucket"),
        ({"bootstrap": {"recoveryTarget": "Newest"}}, "WeakerSetting: bootstrap.recoveryTarget"),
        ({"brokerConfig": {"tiering_tail_interval_ms": 0}}, "turns tails off"),
        ({"brokerConfig": {"tiering_restore_point_interval_ms": "0"}}, "turns tails off"),
    ],
)
def test_each_choice_adds_one_entry(change, text):
    (risk,) = risks_of(change)
    assert text in risk
