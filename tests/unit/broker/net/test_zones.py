"""The setting `rack_subnets`, and the racks of addresses."""

import pytest

from strandline_broker.config.broker import parse_setting
from strandline_broker.net.zones import Zones
from strandline_cluster.validation.manifests import validate
from strandline_cluster.validation.schema import ManifestError

SUBNETS = "a=10.0.0.0/16, b = 10.0.32.0/19\nnone=10.0.32.0/28 a=2001:DB8:1::/64,\n"


def apply(subnets):
    manifest = {"apiVersion": "strandline.io/v1alpha1", "kind": "Cluster", "metadata": {"name": "demo"}}
    validate({**manifest, "spec": {"brokerConfig": {"rack_subnets": subnets}}})


@pytest.mark.parametrize(
    ("host", "rack"),
    [
        ("10.0.31.255", "a"),
        ("10.0.32.16", "b"),
        ("10.0.32.15", None),
        ("10.1.0.0", None),
        ("::ffff:10.0.63.255", "b"),
        ("2001:db8:1::5", "a"),
        ("fe80::1%eth0", None),
        ("", None),
    ],
)
def test_the_longest_prefix_wins(host, rack):
    assert Zones(0, None, SUBNETS).rack_of(host) == rack


@pytest.mark.parametrize("subnets", [SUBNETS, "", "a=0.0.0.0/0,a=::/0,b=255.249.199.9/32"])
def test_valid_subnets_can_be_applied(subnets):
    apply(subnets)


@pytest.mark.parametrize(
    ("subnets", "advice"),
    [
        ("a=10.0.0.0/19,10.1.0.0/19", "name the rack of each subnet"),
        ("a=10.0.0.0/19;b=10.1.0.0/19", "is not RACK=SUBNET"),
        ("a=10.0.0/19", "is not a subnet"),
        ("10.0.0.0/19=a", "is not a subnet"),
        ("a=10.0.0.0", "needs a prefix length"),
        ("a=10.0.33.0/19", "did you mean 10.0.32.0/19"),
        ("a=10.0.0.0/19,b=10.0.0.0/19", "in both a and b"),
        ("a=::ffff:10.0.0.0/120", "as an IPv4 subnet"),
    ],
)
def test_a_mistake_is_rejected_in_a_setting_and_in_a_manifest(subnets, advice):
    with pytest.raises(ValueError, match=f"rack_subnets: .*{advice}"):
        parse_setting("rack.subnets", subnets)
    with pytest.raises(ManifestError, match=advice):
        apply(subnets)
