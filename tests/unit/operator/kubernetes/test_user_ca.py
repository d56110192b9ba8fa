"""A User's Secret has the CA certificate of the listener."""

import asyncio
import base64
from pathlib import Path

import pytest
from tests.harness.net.certificates import Authority
from tests.harness.operator.kubernetes.builders import cluster_of
from tests.harness.operator.kubernetes.fake_api import FakeApi
from tests.harness.operator.user_bench import play
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_client.kafka import settings as client_settings
from strandline_cluster.model import USER, User, new_object, new_secret
from strandline_cluster.stores.store import Invalid
from strandline_operator.controller.users.user_passwords import Connection, sync_password
from strandline_operator.controller.users.user_plans import store_problem
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.passwords import SecretPasswords, login_connection

SECRETS = "/api/v1/namespaces/shop/secrets"
LISTENER = {
    "name": "USERS",
    "port": 9093,
    "tls": {"secretName": "tls"},
    "authentication": {"type": "scram-sha-512"},
}


def alice():
    obj = new_object(
        USER, "alice", {"clusterRef": {"name": "demo"}, "authentication": LISTENER["authentication"]}
    )
    obj["metadata"] |= {"namespace": "shop", "uid": "u1"}
    return User.from_object(obj)


def user_secrets(*tls_secrets):
    """Return the User's Secret after each version of the listener's Secret."""

    async def scenario():
        api = FakeApi()
        passwords = SecretPasswords(KubernetesClient(api))
        connection = login_connection(cluster_of({"listeners": [LISTENER]}))._replace(bootstrap="demo:9093")
        credential, results = None, []
        for files in tls_secrets:
            data = {name: base64.b64encode(text.encode()).decode() for name, text in files.items()}
            await api.put(f"{SECRETS}/tls", new_secret("tls", data))
            certificate = await passwords.ca_certificate("shop", connection.tls_secret)
            credential, problem = await sync_password(
                passwords, alice(), connection._replace(ca_certificate=certificate), credential
            )
            assert problem is None
            stored = api.objects[f"{SECRETS}/alice"]["data"]
            results.append({name: base64.b64decode(text).decode() for name, text in stored.items()})
        return results

    return run_with_virtual_threads(scenario())


def test_the_ca_is_copied_renewed_and_removed_and_the_password_stays(tmp_path):
    old, new = (Authority(tmp_path, name).ca_path.read_text() for name in ("old", "new"))
    results = user_secrets({"ca.crt": old}, {"ca.crt": new}, {"ca.crt": "not PEM"})
    assert [one.get("ca.crt") for one in results] == [old, new, None]
    assert len({one["password"] for one in results}) == 1
    assert "truststore" not in results[2]["client.properties"]
    properties = tmp_path / "client.properties"
    properties.write_text(results[1]["client.properties"])
    assert client_settings.load(properties).values["ssl.ca.pem"].strip() == new.strip()


def test_only_ca_certificates_leave_the_listeners_secret(tmp_path):
    authority = Authority(tmp_path)
    authority.issue("server", "localhost")
    ca, leaf, key = (Path(one).read_text() for one in (authority.ca_path, *sorted(tmp_path.glob("server.*"))))
    results = user_secrets({"ca.crt": key + ca, "tls.key": key}, {"tls.crt": leaf}, {"tls.crt": ca})
    assert [one.get("ca.crt") for one in results] == [ca, None, ca]
    assert "PRIVATE" not in str(results)


@run_with(run_with_virtual_threads)
async def test_an_unreadable_ca_keeps_the_secret_and_does_not_delay_a_revocation():
    api = FakeApi()
    passwords = SecretPasswords(KubernetesClient(api))
    connection = Connection("demo:9093", "SASL_SSL", "tls", "certificate")
    credential, _ = await sync_password(passwords, alice(), connection, None)
    failing = connection._replace(
        ca_certificate="", obstacle=store_problem("Secret tls", Invalid("forbidden"))
    )
    kept, problem = await sync_password(passwords, alice(), failing, credential)
    assert kept == credential
    assert "Secret tls" in problem.message
    assert "ca.crt" in api.objects[f"{SECRETS}/alice"]["data"]
    await api.remove(f"{SECRETS}/alice")
    assert (await sync_password(passwords, alice(), failing, credential)).credential is None


@pytest.mark.parametrize(("issuer", "reason"), [({"issuer": "Operator"}, "Applying"), ({}, "SecretNotFound")])
def test_client_settings_never_lack_the_ca_because_the_listeners_secret_is_missing(tmp_path, issuer, reason):
    ca = Authority(tmp_path).ca_path.read_bytes()
    cluster = cluster_of({"listeners": [LISTENER | {"tls": {"secretName": "tls", **issuer}}]})

    async def scenario(bench):
        bench.connection = login_connection(cluster)._replace(bootstrap="demo:9093")
        await bench.declare("alice")
        await asyncio.sleep(1)
        assert (await bench.said("alice")).startswith(f"False {reason}: waiting for the certificate")
        assert not bench.api.objects
        await bench.api.put(f"{SECRETS}/tls", new_secret("tls", {"ca.crt": base64.b64encode(ca).decode()}))
        await asyncio.sleep(20)
        await bench.api.remove(f"{SECRETS}/tls")
        await asyncio.sleep(61)
        assert bench.secret("alice")["ca.crt"] == ca.decode()
        assert await bench.knows("alice", bench.secret("alice")["password"])

    play(scenario)
