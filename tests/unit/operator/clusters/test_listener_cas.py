"""The operator warns before the CA of a listener expires, also if only the Secret's `ca.crt` has that CA."""

import base64
from datetime import UTC, datetime, timedelta

import pytest
from tests.harness.net import certificates
from tests.harness.operator.clusters.bench import bench
from tests.harness.operator.kubernetes.builders import blueprint_of_spec
from tests.harness.operator.kubernetes.fake_api import FakeApi
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.stores.kubernetes_api import Denied
from strandline_operator.clusters.listener_cas import expiring_cas
from strandline_operator.kubernetes.authority import (
    Authority,
    alternative_name,
    create_authority,
    trust_anchor,
)
from strandline_operator.kubernetes.client import KubernetesClient

PATH = "/api/v1/namespaces/shop/secrets/demo-tls"
LISTENERS = [{"name": "TLS", "port": 9093, "tls": {"secretName": "demo-tls"}}]
START, DAY = datetime(2030, 1, 1, tzinfo=UTC), timedelta(days=1)


def from_cert_manager(ca_days, now=START):
    """Return the files of a listener's Secret. As with cert-manager, `tls.crt` lacks the root."""
    authority = Authority.load(create_authority(now, ca_days * DAY), now)
    files = authority.issue([alternative_name("broker")], now, 90 * DAY)
    return {**files, "tls.crt": files["tls.crt"].removesuffix(files["ca.crt"])}


def secret(files):
    data = {name: base64.b64encode(content).decode() for name, content in files.items()}
    return {"metadata": {"name": "demo-tls"}, "data": data}


def warnings(files, day):
    async def scenario():
        server = FakeApi()
        await server.put(PATH, secret(files))
        blueprint = blueprint_of_spec({"listeners": LISTENERS})
        return await expiring_cas(KubernetesClient(server), blueprint, START + day * DAY)

    return "".join(problem.message for problem in run_with_virtual_threads(scenario()))


def test_the_default_ca_of_cert_manager_is_reported_from_its_first_day():
    assert "in Secret demo-tls expires at 2030-04-01T00:00:00Z" in warnings(from_cert_manager(90), day=0)


def test_a_long_lived_ca_is_reported_in_its_last_90_days():
    files = from_cert_manager(3650)
    assert warnings(files, day=3559) == ""
    assert "expires at" in warnings(files, day=3560)
    assert "expired at" in warnings(files, day=3650)


def test_only_the_ca_that_signed_the_chain_is_reported():
    files = from_cert_manager(3650)
    unused = create_authority(START, DAY)["ca.crt"]
    assert warnings(files | {"ca.crt": unused + files["ca.crt"]}, day=0) == ""


def test_a_root_in_the_chain_is_reported():
    files = from_cert_manager(90)
    assert warnings({"tls.crt": files["tls.crt"] + files["ca.crt"]}, day=0)


def test_an_intermediate_ca_is_the_anchor_only_if_clients_trust_it(tmp_path):
    root = certificates.Authority(tmp_path, "root")
    team = certificates.Authority(tmp_path, "team", parent=root)
    team.issue("tls", "broker")
    chain = {"tls.crt": (tmp_path / "tls.crt").read_bytes()}
    assert trust_anchor(chain) is None
    for trusted in (root, team):
        assert trust_anchor(chain | {"ca.crt": trusted.ca_path.read_bytes()}) == trusted.certificate


@pytest.mark.parametrize("change", [{"ca.crt": b""}, {"ca.crt": b"text"}, {"tls.crt": b"text"}])
def test_an_unknown_ca_is_not_reported(change):
    assert warnings(from_cert_manager(90) | change, day=0) == ""


def test_the_operator_needs_no_permission_to_read_secrets(monkeypatch):
    async def deny(*_):
        raise Denied(403, "forbidden")

    monkeypatch.setattr(KubernetesClient, "get", deny)
    assert warnings(from_cert_manager(90), day=0) == ""


@run_with(run_with_virtual_threads)
async def test_the_condition_lasts_until_the_ca_is_replaced():
    async with bench(listeners=LISTENERS) as b:
        await b.api.put(PATH, secret(from_cert_manager(90, datetime.now(UTC))))
        await b.until_said("ListenerCaExpiring", "restart all clients")
        await b.api.put(PATH, secret(from_cert_manager(3650, datetime.now(UTC))))
        await b.until(lambda: "ListenerCaExpiring" not in b.conditions())
