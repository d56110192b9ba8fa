"""Passwords from existing Secrets, and keys for additional mechanisms."""

import asyncio
import base64

import pytest
from tests.harness.operator.kubernetes.builders import blueprint_of_spec, cluster_of
from tests.harness.operator.user_bench import CONNECTION, SECRETS, THEIRS, play

from strandline_broker.security.users import ScramMechanism
from strandline_cli.store.passwords import FolderPasswords
from strandline_cluster.access import user_credentials
from strandline_cluster.access.user_credentials import read_credentials
from strandline_cluster.model import USER, User, new_object, new_secret
from strandline_cluster.stores.kubernetes_api import Denied
from strandline_operator.kubernetes.objects import children
from strandline_operator.kubernetes.passwords import login_connection

LABELS = {"strandline.io/password-source": "true"}
OLD, NEW = "first-s3cret", "second-s3cret"
MINUTE_S = 61
SOURCE, COPY = f"{SECRETS}/login", f"{SECRETS}/alice"
LISTENER = {
    "name": "IN",
    "port": 9093,
    "tls": {"secretName": "tls"},
    "authentication": {"type": "scram-sha-512"},
}


def supplied(name="login", key="password"):
    return {"type": "scram-sha-512", "password": {"valueFrom": {"secretKeyRef": {"name": name, "key": key}}}}


async def put(bench, path=SOURCE, labels=LABELS, **values):
    data = {key: base64.b64encode(text.encode()).decode() for key, text in values.items()}
    return await bench.api.put(path, new_secret(path.rpartition("/")[2], data, labels=labels))


async def start(bench):
    await put(bench, password=OLD, other=NEW)
    await bench.declare("alice", authentication=supplied())
    await asyncio.sleep(1)
    assert await bench.knows("alice", OLD)


async def change_authentication(bench, authentication):
    uid = (await bench.store.get(USER, "alice"))["metadata"]["uid"]
    change = {"op": "add", "path": "/spec/authentication", "value": authentication}
    await bench.store.patch_if(USER, "alice", uid=uid, tests=[], operations=[change])
    await asyncio.sleep(1)


def test_a_user_waits_for_the_secret_and_for_its_label():
    async def scenario(bench):
        await bench.declare("alice", authentication=supplied())
        await asyncio.sleep(1)
        missing = await bench.said("alice")
        assert missing.startswith("False SecretNotFound")
        assert "kubectl label secret login --namespace shop" in missing
        await put(bench, labels={}, password=OLD)
        await asyncio.sleep(MINUTE_S)
        assert await bench.said("alice") == missing
        assert (await bench.names(), bench.api.whole_reads, list(bench.api.objects)) == ({}, [], [SOURCE])
        source = await put(bench, password=f"\ufeff{OLD}\r\n")
        await asyncio.sleep(20)
        assert await bench.knows("alice", OLD)
        assert bench.secret("alice")["password"] == OLD
        writes = len(bench.api.writes)
        await asyncio.sleep(3 * MINUTE_S)
        assert (bench.api.whole_reads, len(bench.api.writes)) == ([SOURCE], writes)
        assert bench.api.objects[SOURCE] == source

    play(scenario)


def test_a_rotation_applies_even_if_the_copy_cannot_be_written():
    async def scenario(bench):
        await start(bench)
        bench.api.refusals[COPY] = Denied(403, "forbidden")
        await put(bench, password=NEW)
        await asyncio.sleep(MINUTE_S)
        assert await bench.knows("alice", NEW)
        assert "rejected Secret alice" in await bench.said("alice")
        bench.api.refusals.clear()
        await asyncio.sleep(MINUTE_S)
        assert bench.secret("alice")["password"] == NEW

    play(scenario)


@pytest.mark.parametrize("path", [SOURCE, COPY], ids=["supplied", "generated"])
@pytest.mark.parametrize(
    "connection",
    [None, CONNECTION._replace(bootstrap=""), CONNECTION._replace(tls_secret="tls", needs_ca=True)],
    ids=["no listener", "no address", "no CA"],
)
def test_a_password_is_replaced_and_revoked_while_the_client_settings_are_unknown(connection, path):
    async def scenario(bench):
        await start(bench)
        if path == COPY:
            await change_authentication(bench, {"type": "scram-sha-512"})
        settings = bench.secret("alice")
        bench.connection = connection
        await asyncio.sleep(MINUTE_S)
        assert await bench.knows("alice", OLD)
        assert bench.secret("alice") == settings
        data = {"password": base64.b64encode(NEW.encode()).decode()}
        await bench.api.put(path, bench.api.objects[path] | {"data": data})
        await asyncio.sleep(MINUTE_S)
        assert await bench.knows("alice", NEW)
        await bench.api.remove(path)
        await asyncio.sleep(MINUTE_S)
        assert await bench.names() == {}

    play(scenario)


@pytest.mark.parametrize("password", [OLD, NEW])
def test_a_replaced_password_does_not_return_from_a_copy_that_could_not_be_written(password):
    async def scenario(bench):
        await start(bench)
        bench.api.refusals[COPY] = Denied(403, "forbidden")
        await put(bench, password=password)
        await asyncio.sleep(MINUTE_S)
        await change_authentication(bench, {"type": "scram-sha-512"})
        bench.api.refusals.clear()
        await asyncio.sleep(MINUTE_S)
        assert await bench.knows("alice", OLD) == (password == OLD)
        assert await bench.knows("alice", bench.secret("alice")["password"])

    play(scenario)


async def delete_with_finalizer(bench):
    bench.api.objects[SOURCE]["metadata"]["deletionTimestamp"] = "2024-01-01T00:00:00Z"


async def recreate_with_invalid_value(bench):
    await bench.api.remove(SOURCE)
    await put(bench, password="a\0b")


@pytest.mark.parametrize(
    "revoke",
    [
        lambda bench: bench.api.remove(SOURCE),
        lambda bench: put(bench, labels=dict.fromkeys(LABELS, "false"), password=OLD),
        lambda bench: put(bench, other=OLD),
        delete_with_finalizer,
        recreate_with_invalid_value,
    ],
)
def test_a_revoked_password_does_not_return_from_the_copy(revoke):
    async def scenario(bench):
        await start(bench)
        await revoke(bench)
        await asyncio.sleep(MINUTE_S)
        assert await bench.names() == {}
        assert OLD not in str(bench.secret("alice"))
        await change_authentication(bench, {"type": "scram-sha-512"})
        assert not await bench.knows("alice", OLD)
        assert await bench.knows("alice", bench.secret("alice")["password"])

    play(scenario)


@pytest.mark.parametrize("is_copy_writable", [True, False])
@pytest.mark.parametrize(
    "revoke",
    [
        lambda bench: bench.api.remove(SOURCE),
        lambda bench: put(bench, labels={}, password=OLD),
        lambda bench: put(bench, password=NEW),
    ],
    ids=["deleted", "unlabelled", "replaced"],
)
def test_a_revocation_counts_if_the_user_stops_naming_the_source_at_the_same_time(revoke, is_copy_writable):
    async def scenario(bench):
        await start(bench)
        request = bench.api.request

        async def deny_writes(method, path, **options):
            if method != "GET":
                raise Denied(403, "forbidden")
            return await request(method, path, **options)

        bench.api.request = request if is_copy_writable else deny_writes
        await revoke(bench)
        await change_authentication(bench, {"type": "scram-sha-512"})
        assert not await bench.knows("alice", OLD)
        bench.api.request = request
        await asyncio.sleep(MINUTE_S)
        assert not await bench.knows("alice", OLD)
        assert await bench.knows("alice", bench.secret("alice")["password"])

    play(scenario)


def test_a_password_outlives_a_source_that_the_user_no_longer_names():
    async def scenario(bench):
        await start(bench)
        await change_authentication(bench, {"type": "scram-sha-512"})
        await bench.api.remove(SOURCE)
        await asyncio.sleep(MINUTE_S)
        assert await bench.knows("alice", OLD)

    play(scenario)


def test_a_supplied_password_need_not_be_in_saslprep_form():
    async def scenario(bench):
        await put(bench, password="\u00b5\u00b2\u00b4")
        await bench.declare("alice", authentication=supplied())
        await bench.until_said("alice", "may log in")
        assert await bench.knows("alice", "\u00b5\u00b2\u00b4")

    play(scenario)


def test_an_unreadable_or_invalid_source_keeps_the_password_and_is_not_quoted(caplog):
    async def scenario(bench):
        await start(bench)
        bench.api.away = True
        await asyncio.sleep(MINUTE_S)
        assert await bench.knows("alice", OLD)
        bench.api.away = False
        await put(bench, password=f"{NEW}\0")
        await asyncio.sleep(MINUTE_S)
        assert await bench.knows("alice", OLD)
        assert (await bench.said("alice")).startswith("False InvalidConfig: key password of Secret login")
        assert "s3cret" not in f"{await bench.store.get(USER, 'alice')}{caplog.text}"

    caplog.set_level("DEBUG")
    play(scenario)


def test_the_copy_follows_the_source_and_serves_an_operator_that_ignores_the_source():
    async def scenario(bench):
        await start(bench)
        await change_authentication(bench, supplied(key="other"))
        await bench.api.remove(COPY)
        await asyncio.sleep(MINUTE_S)
        await bench.api.put(COPY, bench.api.objects[COPY] | {"data": {"password": "ZWRpdGVk"}})
        await asyncio.sleep(MINUTE_S)
        assert await bench.knows("alice", NEW)
        await change_authentication(bench, {"type": "scram-sha-512"})
        assert await bench.knows("alice", NEW)

    play(scenario)


@pytest.mark.parametrize("source", ["alice", "login"])
def test_an_existing_secret_with_the_users_name_is_not_written(source):
    async def scenario(bench):
        secrets = {path: await put(bench, path, password=OLD) for path in (SOURCE, COPY)}
        await bench.declare("alice", authentication=supplied(source))
        await bench.until_said("alice", "no client settings are written")
        status = await bench.said("alice")
        assert status.startswith("True")
        assert "client settings are in" not in status
        assert await bench.knows("alice", OLD)
        assert bench.api.objects == secrets

    play(scenario)


def test_a_user_reads_only_its_own_namespace():
    async def scenario(bench):
        await put(bench, password=OLD)
        await bench.allow("apps")
        await bench.declare_in_apps("bob", authentication=supplied())
        await bench.until_said("bob", "SecretNotFound", bench.apps)
        await put(bench, f"{THEIRS}/login", password=NEW)
        await bench.until(lambda: bench.knows("bob", NEW))
        assert SOURCE not in bench.api.whole_reads

    play(scenario)
    spec = {"clusterRef": {"name": "demo"}, "authentication": supplied("../../shop/secrets/login")}
    with pytest.raises(ValueError, match="not the name of a Secret"):
        User.from_object(new_object(USER, "bob", spec))


def test_a_secret_that_loses_its_label_between_two_reads_is_not_used():
    async def scenario(bench):
        request = bench.api.request

        async def unlabel_afterwards(method, path, **options):
            response = await request(method, path, **options)
            if path == SOURCE:
                await put(bench, labels={}, password=NEW)
            return response

        await put(bench, password=OLD)
        bench.api.request = unlabel_afterwards
        await bench.declare("alice", authentication=supplied())
        await bench.until_said("alice", "SecretNotFound")
        assert COPY not in bench.api.objects

    play(scenario)


def test_a_user_cannot_take_the_name_of_a_secret_that_the_cluster_awaits():
    spec = {
        "listeners": [LISTENER | {"tls": {"secretName": "tls", "issuer": "Operator"}}],
        "tiering": {"bucket": "events", "credentialsSecret": {"name": "keys"}},
        "certificateAuthority": {"secretName": "own-ca"},
    }

    async def scenario(bench):
        bench.connection = login_connection(cluster_of(spec))._replace(bootstrap="demo:9093")
        for name in (
            "tls",
            "keys",
            "own-ca",
            "demo-ca",
            "demo-scram-credentials",
            blueprint_of_spec({}).token_secret,
        ):
            await bench.declare(name)
            await bench.until_said(name, "False ResourceConflict")
        assert not bench.api.objects

    play(scenario)


def test_any_listener_can_offer_additional_mechanisms():
    authentication = {"type": "scram-sha-512", "additionalMechanisms": ["SCRAM-SHA-256", "PLAIN"]}
    spec = {
        "listeners": [LISTENER, LISTENER | {"name": "OLD", "port": 9094, "authentication": authentication}]
    }
    assert "IN=SCRAM-SHA-512,OLD=SCRAM-SHA-512+PLAIN+SCRAM-SHA-256" in str(children(blueprint_of_spec(spec)))
    assert login_connection(cluster_of(spec)).offers_sha_256
    assert not login_connection(cluster_of({"listeners": [LISTENER]})).offers_sha_256


def test_sha_256_keys_exist_only_while_they_are_offered():
    async def scenario(bench):
        await start(bench)
        await bench.declare("bob")
        for is_offered in (False, True, False):
            bench.connection = CONNECTION._replace(offers_sha_256=is_offered)
            await asyncio.sleep(MINUTE_S)
            for name in ("alice", "bob"):
                password = bench.secret(name)["password"]
                assert await bench.knows(name, password)
                assert await bench.knows(name, password, ScramMechanism.SHA_256) == is_offered

    play(scenario)


def test_a_full_secret_keeps_logins_and_accepts_rotations(monkeypatch):
    async def scenario(bench):
        await start(bench)
        await bench.declare("adam")
        await asyncio.sleep(1)
        data = await read_credentials(bench.store, "demo")
        monkeypatch.setattr(user_credentials, "MAX_BYTES", len("".join([*data, *data.values()])) + 400)
        bench.connection = CONNECTION._replace(offers_sha_256=True)
        await put(bench, password=NEW)
        await asyncio.sleep(MINUTE_S)
        assert await bench.knows("adam", bench.secret("adam")["password"], ScramMechanism.SHA_256)
        assert await bench.knows("alice", NEW)
        assert "SCRAM-SHA-256 fails for this User" in await bench.said("alice")
        data = await read_credentials(bench.store, "demo")
        await asyncio.sleep(MINUTE_S)
        assert await read_credentials(bench.store, "demo") == data
        await bench.delete("adam")
        await bench.until(lambda: bench.knows("alice", NEW, ScramMechanism.SHA_256))

    play(scenario)


def test_a_local_cluster_generates_the_password(tmp_path):
    async def scenario(bench):
        bench.keeper._passwords = FolderPasswords(tmp_path)
        await bench.declare("alice", authentication=supplied())
        await bench.until_said("alice", f"may log in; the password is in {tmp_path}")

    play(scenario)
