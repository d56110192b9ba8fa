"""The operator issues and renews listener certificates, against an API server in memory."""

import asyncio
import base64
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID
from cryptography.x509.verification import PolicyBuilder, Store, VerificationError
from tests.harness.net import certificates as test_certificates
from tests.harness.operator.clusters.bench import ROOT, bench
from tests.harness.operator.kubernetes.builders import SETTINGS, blueprint_of_spec, cluster_of
from tests.harness.operator.kubernetes.fake_api import FakeApi
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.model import CLUSTER
from strandline_cluster.stores.kubernetes_api import Denied
from strandline_operator.clusters.issuer import issue_certificates
from strandline_operator.controller.world import ANNOTATION_PAUSED
from strandline_operator.kubernetes.addresses import hosts_to_certify
from strandline_operator.kubernetes.authority import (
    Authority,
    _encode_key,
    _unsigned_certificate,
    alternative_name,
    create_authority,
)
from strandline_operator.kubernetes.blueprint import blueprint_of
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.objects import children
from strandline_operator.kubernetes.settings import OperatorSettings, SettingsError

SECRETS = "/api/v1/namespaces/shop/secrets"
CA, TLS = f"{SECRETS}/demo-ca", f"{SECRETS}/demo-tls"
PUBLISHED = "/api/v1/namespaces/shop/configmaps/demo-ca"
LISTENER = {"name": "TLS", "port": 9093, "tls": {"secretName": "demo-tls", "issuer": "Operator"}}
SUPPLIED = {"secretName": "own"}
START, DAY = datetime(2030, 1, 1, tzinfo=UTC), timedelta(days=1)


def encoded(files):
    return {name: base64.b64encode(content).decode() for name, content in files.items()}


class Site:
    """One Cluster's Secrets, and a clock that the test sets."""

    def __init__(self, **spec):
        self.api, self.now, self.services = FakeApi(), START, {}
        self.spec = {"replicas": 1, "listeners": [LISTENER], **spec}

    async def issue(self):
        blueprint = blueprint_of_spec(self.spec)
        hosts = hosts_to_certify(blueprint, self.services)
        return await issue_certificates(
            KubernetesClient(self.api), blueprint, hosts, lambda _: None, self.now
        )

    def reconcile(self):
        """Run a pass, and return the paths that it wrote."""
        self.api.writes.clear()
        self.issuance = run_with_virtual_threads(self.issue())
        self.problem = "".join(problem.message for problem in self.issuance.problems)
        return [path for _, path in self.api.writes]

    def put(self, name, files):
        run_with_virtual_threads(
            self.api.put(f"{SECRETS}/{name}", {"metadata": {"name": name}, "data": encoded(files)})
        )

    def file(self, name, path=TLS):
        return base64.b64decode(self.api.objects[path]["data"][name])

    def accepts(self, host="demo-bootstrap.shop.svc", roots=None):
        """Return whether a client with the published CA accepts the listener's certificate."""
        roots = roots or self.api.objects[PUBLISHED]["data"]["ca.crt"].encode()
        policy = PolicyBuilder().store(Store(x509.load_pem_x509_certificates(roots))).time(self.now)
        leaf, *issuers = x509.load_pem_x509_certificates(self.file("tls.crt"))
        try:
            policy.build_server_verifier(alternative_name(host)).verify(leaf, issuers)
        except VerificationError:
            return False
        return True


@pytest.fixture
def site():
    issued = Site()
    assert issued.reconcile() == [CA, TLS, PUBLISHED]
    return issued


def test_a_certificate_covers_future_brokers_and_slow_clocks(site):
    site.spec["replicas"] = 9
    assert site.reconcile() == []
    site.now -= timedelta(minutes=30)
    assert site.accepts("demo-broker-8.demo-brokers.shop.svc.cluster.local")
    assert not site.accepts("other-bootstrap.shop.svc")


def test_brokers_get_only_a_server_certificate(site):
    extensions = x509.load_pem_x509_certificate(site.file("tls.crt")).extensions
    assert list(extensions.get_extension_for_class(x509.ExtendedKeyUsage).value) == [
        ExtendedKeyUsageOID.SERVER_AUTH
    ]
    assert site.file("tls.key") != site.file("tls.key", CA)
    assert "demo-ca" not in str(children(blueprint_of_spec(site.spec)))
    assert "ownerReferences" not in site.api.objects[CA]["metadata"]


@pytest.mark.parametrize(("days", "writes"), [(243, []), (244, [TLS]), (900, [TLS])])
def test_a_certificate_is_renewed_after_eight_months_even_if_it_has_expired(site, days, writes):
    assert START + 243 * DAY < site.issuance.due < START + 244 * DAY
    site.now += days * DAY
    assert site.reconcile() == writes
    assert site.accepts()


def test_a_damaged_secret_is_issued_again(site):
    site.api.objects[TLS]["data"]["tls.key"] = ""
    assert site.reconcile() == [TLS]


def test_no_certificate_outlives_the_ca_and_the_ca_is_never_replaced(site):
    site.now += 3600 * DAY
    assert site.reconcile() == [TLS]
    assert site.issuance.expiries == {"demo-tls": START + 3650 * DAY}
    site.now += 49 * DAY
    assert site.reconcile() == []
    site.now += DAY
    assert site.reconcile() == []
    assert "is valid only from" in site.problem


@pytest.mark.parametrize("order", [(TLS, PUBLISHED), (PUBLISHED, TLS)])
def test_a_missing_ca_is_replaced_only_after_the_advised_command(site, order):
    del site.api.objects[CA]
    assert site.reconcile() == []
    assert site.problem.endswith("kubectl delete --namespace shop configmap/demo-ca secret/demo-tls")
    del site.api.objects[order[0]]
    assert site.reconcile() == []
    del site.api.objects[order[1]]
    assert site.reconcile() == [CA, TLS, PUBLISHED]


def test_a_restore_without_secrets_does_not_replace_the_ca(site):
    del site.api.objects[CA], site.api.objects[TLS]
    del site.api.objects[PUBLISHED]["metadata"]["ownerReferences"]
    assert site.reconcile() == []
    assert site.problem.endswith("kubectl delete --namespace shop configmap/demo-ca")


@pytest.mark.parametrize("head_start", range(7))
def test_two_operators_agree(head_start):
    site = Site()

    async def race():
        leading = asyncio.create_task(site.issue())
        for _ in range(head_start):
            await asyncio.sleep(0)
        assert not (await site.issue()).problems
        assert not (await leading).problems

    for expected in ([CA, TLS], [TLS]):
        run_with_virtual_threads(race())
        assert [path for _, path in site.api.writes if path != PUBLISHED] == expected
        assert site.accepts(roots=site.file("tls.crt", CA))
        assert site.reconcile() == []
        site.now += 300 * DAY


@pytest.mark.parametrize("name", ["demo-tls", "demo-ca"])
def test_a_foreign_secret_is_neither_changed_nor_used_to_sign(name):
    site = Site()
    site.put(name, create_authority(START))
    assert not {TLS, f"{SECRETS}/{name}"}.intersection(site.reconcile())
    assert f"Secret {name} was not created by the operator" in site.problem


@pytest.mark.parametrize("address", ["192.0.2.7", "2001:DB8:0::1", "LB.example.org"])
def test_a_late_address_is_added_and_stays_until_a_renewal(address):
    site = Site(listeners=[LISTENER | {"type": "LoadBalancer"}])
    assert TLS in site.reconcile()
    for host in (address, "next.example.org"):
        site.services["demo-broker-0-tls"] = {"status": {"loadBalancer": {"ingress": [{"hostname": host}]}}}
        assert site.reconcile() == [TLS]
        assert site.reconcile() == []
        assert site.accepts(address)
    site.now += 300 * DAY
    site.reconcile()
    assert site.accepts("next.example.org")
    assert not site.accepts(address)


def test_listeners_share_a_certificate(site):
    site.spec["listeners"].append(
        LISTENER | {"name": "OUT", "type": "NodePort", "advertisedHost": "b%d.example"}
    )
    assert site.reconcile() == [TLS]
    assert site.accepts()
    assert site.accepts("b0.example")


def test_a_ca_is_rotated_through_a_bundle_of_two(site):
    chain, successor = site.file("tls.crt"), create_authority(START)
    bundle = {"ca.crt": site.file("ca.crt") + successor["tls.crt"]}
    site.api.objects[CA]["data"] |= encoded(bundle)
    site.put("own", successor | bundle)
    assert site.reconcile() == [TLS, PUBLISHED]
    assert (site.file("tls.crt"), site.file("ca.crt")) == (chain, bundle["ca.crt"])
    site.spec["certificateAuthority"] = SUPPLIED
    assert site.reconcile() == [TLS]
    assert site.accepts(roots=successor["tls.crt"])


@pytest.mark.parametrize("has_expired", [False, True])
def test_an_overwritten_ca_signs_only_after_the_advised_command_or_the_expiry(has_expired):
    site, old, new = Site(certificateAuthority=SUPPLIED), create_authority(START), create_authority(START)
    for files in (old, new):
        site.put("own", files)
        assert site.reconcile() == [TLS, PUBLISHED]
    site.now += 300 * DAY
    assert site.reconcile() == []
    assert site.accepts(roots=old["ca.crt"])
    assert site.accepts()
    assert site.file("ca.crt") == new["ca.crt"] + old["ca.crt"]
    assert site.problem.endswith("kubectl delete --namespace shop secret/demo-tls")
    if has_expired:
        site.now += 65 * DAY
    else:
        del site.api.objects[TLS]
    site.reconcile()
    assert site.accepts(roots=new["ca.crt"])
    assert (site.file("ca.crt"), site.problem) == (new["ca.crt"], "")


def test_a_ca_that_is_renewed_with_its_key_signs_at_once(site):
    ca = Authority.load({name: site.file(name, CA) for name in ("tls.crt", "tls.key")}, START)
    name = ca.chain[0].subject
    builder = (
        _unsigned_certificate(ca.key, START, 5000 * DAY, is_ca=True).subject_name(name).issuer_name(name)
    )
    renewed = builder.sign(ca.key, SHA256()).public_bytes(Encoding.PEM)
    site.api.objects[CA]["data"] |= encoded({"tls.crt": renewed, "ca.crt": renewed})
    site.reconcile()
    assert site.file("tls.crt").endswith(renewed)
    assert site.accepts(roots=ca.trusted_pem)


def test_a_supplied_ca_is_awaited_and_its_key_is_never_copied():
    site, files = Site(certificateAuthority=SUPPLIED), create_authority(START)
    assert site.reconcile() == []
    assert "there is no Secret own" in site.problem
    combined = (files["tls.key"] + files["tls.crt"]).replace(b"\n", b"\r\n")
    site.put("own", dict.fromkeys(files, combined))
    assert site.reconcile() == [TLS, PUBLISHED]
    assert site.accepts()
    assert "PRIVATE" not in str((site.file("ca.crt"), site.file("tls.crt"), site.api.objects[PUBLISHED]))


def test_an_intermediate_ca_needs_its_root(tmp_path):
    root = test_certificates.Authority(tmp_path, "root")
    intermediate = test_certificates.Authority(tmp_path, "intermediate", parent=root)
    files = {"tls.crt": intermediate.ca_path.read_bytes(), "tls.key": _encode_key(intermediate._key)}
    site = Site(certificateAuthority=SUPPLIED)
    site.now = datetime.now(UTC)
    site.put("own", files)
    assert site.reconcile() == []
    site.put("own", files | {"ca.crt": root.ca_path.read_bytes()})
    site.reconcile()
    assert site.accepts(roots=root.ca_path.read_bytes())


def test_an_unusable_ca_changes_nothing_and_names_the_cause(site):
    files, other = create_authority(START), create_authority(START)
    mistakes = {
        "tls.crt is missing": {"tls.crt": b"text"},
        "tls.key is missing": {"tls.key": b""},
        "not the key of": {"tls.key": other["tls.key"]},
        "lacks the root": {"ca.crt": other["ca.crt"]},
        "lacks CA:TRUE": Authority.load(files, START).issue([alternative_name("a")], START, DAY),
        "is valid only from": create_authority(START + DAY),
    }
    site.spec["certificateAuthority"] = SUPPLIED
    for cause, changes in mistakes.items():
        site.put("own", files | changes)
        assert site.reconcile() == []
        assert cause in site.problem


def test_without_permission_the_cluster_stalls_and_names_the_chart_value(monkeypatch):
    get = KubernetesClient.get

    async def deny_secrets(client, kind, namespace, name):
        if kind == "Secret":
            raise Denied(403, "secrets is forbidden")
        return await get(client, kind, namespace, name)

    async def scenario():
        async with bench(listeners=[LISTENER]) as b:
            await b.until_said("Stalled", "brokers.passwords")
            assert ROOT not in b.api.objects

    monkeypatch.setattr(KubernetesClient, "get", deny_secrets)
    run_with_virtual_threads(scenario())


@pytest.mark.parametrize("state", ["running", "suspended", "paused"])
def test_an_expired_certificate_is_renewed_without_a_broker(state, monkeypatch):
    monkeypatch.setattr("strandline_operator.controller.runtime.loop.STATUS_INTERVAL_S", 0.0)

    async def scenario():
        old = Site(listeners=[LISTENER | {"advertisedHost": "former.example"}])
        old.now = datetime.now(UTC) - 400 * DAY
        await old.issue()
        async with bench(listeners=[LISTENER], suspended=state == "suspended") as b:
            await b.until(lambda: "certificateExpiry" in str(b.controller.view.cluster))
            if state == "paused":
                pause = {"op": "add", "path": "/metadata/annotations", "value": {ANNOTATION_PAUSED: "true"}}
                await b.store.patch_if(
                    CLUSTER, "demo", uid=b.controller.view.cluster.uid, tests=[], operations=[pause]
                )
                await b.until_said("Paused", "not updated")
            for path in (CA, TLS):
                await b.api.put(path, old.api.objects[path])
            await asyncio.sleep(31)
            roots, old.api, old.now = old.file("ca.crt"), b.api, datetime.now(UTC)
            assert old.accepts(roots=roots)
            assert old.accepts("former.example") == (state == "paused")

    run_with_virtual_threads(scenario())


def test_the_issuer_the_ca_and_the_lifetime_restart_no_broker():
    provided = cluster_of({"listeners": [LISTENER | {"tls": {"secretName": "demo-tls"}}]})
    issued = cluster_of({"listeners": [LISTENER], "certificateAuthority": SUPPLIED})
    before = blueprint_of(provided, "shop", SETTINGS, {}, ())
    after = blueprint_of(issued, "shop", replace(SETTINGS, certificate_lifetime_s=600), {}, ())
    assert (after.origin, children(after)) == (before.origin, children(before))


@pytest.mark.parametrize("text", ["0", "90d", "9" * 20])
def test_an_invalid_lifetime_is_rejected(text):
    with pytest.raises(SettingsError, match="number of seconds"):
        OperatorSettings.from_environment({"STRANDLINE_OPERATOR_CERTIFICATE_LIFETIME_S": text})
