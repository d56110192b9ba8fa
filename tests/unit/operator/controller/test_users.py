"""User objects: their passwords, the credentials that brokers get, and access rules."""

import asyncio
import base64
from pathlib import Path
from typing import Any, cast

import pytest
from tests.harness.operator.kubernetes.builders import cluster_of
from tests.harness.operator.user_bench import CONNECTION, ORDERS, SECRETS, THEIRS, Bench, play

from strandline_cli.store import passwords as files
from strandline_cli.store.passwords import FolderPasswords
from strandline_client.kafka import settings as settings_file
from strandline_cluster.access.user_credentials import read_credentials
from strandline_cluster.model import ACCESS_RULES, CLUSTER, CLUSTER_STATE, SECRET, USER, Object, User
from strandline_cluster.stores.kubernetes_api import Denied
from strandline_operator.controller.users import controller as module
from strandline_operator.controller.users.user_passwords import Connection, StoredPassword, client_settings
from strandline_operator.kubernetes.passwords import login_connection


@pytest.fixture(autouse=True)
def _patient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "RESYNC_S", 1000.0)


def test_a_user_gets_a_password_and_brokers_its_credentials(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(b: Bench) -> None:
        declared = await b.declare("alice")
        await b.until_said("alice", "True Ready: alice may log in; the password is in Secret alice")
        secret = b.secret("alice")
        password = secret["password"]
        assert len(password) == 32
        assert secret["username"] == "alice"
        assert secret["bootstrap.servers"] == CONNECTION.bootstrap
        assert f'username="alice" password="{password}";' in secret["sasl.jaas.config"]
        assert await b.knows("alice", password)
        metadata = b.api.objects[f"{SECRETS}/alice"]["metadata"]
        assert metadata["ownerReferences"][0]["uid"] == declared["metadata"]["uid"], (
            "Kubernetes removes it with the User"
        )
        for kind in (USER, CLUSTER, CLUSTER_STATE):
            assert password not in str(await b.store.list(kind))
        before = list(b.api.writes), await read_credentials(b.store, "demo")
        for _ in range(3):
            b.keeper.request_pass()
            await asyncio.sleep(0.01)
        assert (b.api.writes, await read_credentials(b.store, "demo")) == before, "nothing is written again"
        assert password not in caplog.text

    caplog.set_level("DEBUG")
    play(scenario)


def test_deleting_a_user_removes_all_its_state() -> None:
    async def scenario(b: Bench) -> None:
        await b.declare("alice", authorization={"type": "simple", "acls": [ORDERS]})
        await b.declare("bob")
        await b.until_known(alice="alice", bob="bob")
        await b.delete("alice")
        await b.until_known(bob="bob")

        async def no_rules() -> bool:
            return not await b.rules()

        await b.until(no_rules)

    play(scenario)


def test_a_password_can_be_changed_or_regenerated_in_its_secret() -> None:
    async def scenario(b: Bench) -> None:
        await b.declare("alice")
        await b.until_known(alice="alice")
        first, path = b.secret("alice")["password"], f"{SECRETS}/alice"
        changed = b.api.objects[path]
        changed["data"]["password"] = base64.b64encode(b"my own\n").decode()
        await b.api.put(path, changed)

        await b.until(lambda: b.knows("alice", "my own"))
        await b.api.remove(path)

        async def anew() -> bool:
            return path in b.api.objects and await b.knows("alice", b.secret("alice")["password"])

        await b.until(anew)
        assert b.secret("alice")["password"] not in (first, "my own")
        b.connection = Connection("elsewhere:9093", "SASL_SSL")
        kept = b.secret("alice")["password"]

        async def moved() -> bool:
            return b.secret("alice")["bootstrap.servers"] == "elsewhere:9093"

        await b.until(moved)
        await b.until(lambda: b.knows("alice", kept))

    play(scenario)


def test_a_foreign_secret_is_neither_read_nor_written() -> None:
    async def scenario(b: Bench) -> None:
        theirs = {"kind": "Secret", "metadata": {"name": "alice"}, "data": {"password": "aHVudGVyMg=="}}
        await b.api.put(f"{SECRETS}/alice", theirs)
        reads = b.api.whole_reads
        await b.declare("alice")
        await b.declare("bob")
        await b.until_said("alice", "False ResourceConflict: Secret alice belongs to another owner")
        await b.until_known(bob="bob")
        assert b.api.objects[f"{SECRETS}/alice"]["data"] == theirs["data"]
        assert f"{SECRETS}/alice" not in reads
        await b.api.remove(f"{SECRETS}/alice")
        await b.until_known(alice="alice", bob="bob")

    play(scenario)


def test_the_older_of_two_users_with_one_name_wins(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(b: Bench) -> None:
        await b.declare("second", username="alice")
        await b.until_known(second="alice")
        first = await b.declare("first", username="alice")
        del first
        older, younger = sorted(
            [await b.store.get(USER, name) for name in ("first", "second")],
            key=lambda obj: (obj["metadata"]["creationTimestamp"], obj["metadata"]["uid"]),
        )
        winner, loser = older["metadata"]["name"], younger["metadata"]["name"]
        await b.until_said(loser, f"False ResourceConflict: User {winner} is older and has the name alice;")
        await b.until_known(**{winner: "alice"})
        await b.delete(winner)
        await b.until_known(**{loser: "alice"})
        await b.until_said(loser, "True Ready")

    play(scenario)


def test_users_beside_their_application_belong_to_a_cluster_that_allows_it() -> None:
    async def scenario(b: Bench) -> None:
        await b.declare_in_apps("alice", authorization={"type": "simple", "acls": [ORDERS]})
        await b.declare("bob", clusterRef={"name": "demo", "namespace": "apps"})
        await b.declare("carol")
        await b.until_known(carol="carol")
        await b.allow("apps")
        await b.until_known(apps_alice="alice", carol="carol")
        await b.until_said("alice", "True Ready: alice may log in; the password is in Secret alice", b.apps)
        assert f"{THEIRS}/alice" in b.api.objects
        assert f"{SECRETS}/alice" not in b.api.objects
        assert list(await b.rules()) == ["User/apps/alice"]
        await b.declare("alice")
        await b.until_said("alice", "User alice of namespace apps is older and has the name alice;")
        await b.allow()
        await b.until_known(alice="alice", carol="carol")
        assert b.dismissed == ["apps"]

        async def no_rules() -> bool:
            return not await b.rules()

        await b.until(no_rules)

    play(scenario)


def test_nothing_is_removed_because_a_namespace_cannot_be_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_FIRST_LIST_TIMEOUT_S", 0.01)

    async def scenario(b: Bench) -> None:
        await b.declare_in_apps("alice", authorization={"type": "simple", "acls": [ORDERS]})
        await b.allow("apps")
        await b.until_known(apps_alice="alice")

        class Away:
            async def list(self, kind: str) -> Any:
                raise Denied(403, "users is forbidden")

        follow = b.keeper._follow_others

        async def begin_anew(allowed: Any) -> None:
            """As the next operator does, and not in the middle of a pass."""
            monkeypatch.setattr(b.keeper, "_follow_others", follow)
            b.keeper._other_namespaces.pop("apps").watch_task.cancel()
            await follow(allowed)

        b.keeper._open_store = lambda _: cast(Any, Away())
        monkeypatch.setattr(b.keeper, "_follow_others", begin_anew)
        await b.declare("bob", authorization={"type": "simple", "acls": [ORDERS]})
        await b.until_known(apps_alice="alice", bob="bob")

        async def both() -> bool:
            return sorted(await b.rules()) == ["User/apps/alice", "User/bob"]

        await b.until(both)

    play(scenario)


def test_access_rules_follow_the_user() -> None:
    async def scenario(b: Bench) -> None:
        deny = {"resource": {"type": "cluster"}, "operations": ["Alter"], "type": "deny"}
        await b.declare("alice", authorization={"type": "simple", "acls": [ORDERS, deny]})
        subject = "CN=orders,O=Example"
        groups = {"resource": {"type": "group", "name": "*"}, "operations": ["Read"]}
        await b.declare(
            "partner",
            username=subject,
            authentication={"type": "tls"},
            authorization={"type": "simple", "acls": [groups]},
        )

        async def written() -> bool:
            return await b.rules() == {
                "User/alice": [
                    "User:alice Allow Read Prefixed orders",
                    "User:alice Allow Describe Prefixed orders",
                    "User:alice Deny Alter Literal kafka-cluster",
                ],
                "User/partner": [f"User:{subject} Allow Read Literal *"],
            }

        await b.until(written)
        await b.until_known(alice="alice")
        assert f"{SECRETS}/partner" not in b.api.objects, "a certificate needs no password"
        old = await b.store.get(USER, "alice")
        remove = [{"op": "remove", "path": "/spec/authorization"}]
        await b.store.patch_if(USER, "alice", uid=old["metadata"]["uid"], tests=[], operations=remove)

        async def removed() -> bool:
            return list(await b.rules()) == ["User/partner"]

        await b.until(removed)

    play(scenario)


def test_acls_are_revoked_before_passwords_are_processed(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(b: Bench) -> None:
        seen: list[tuple[bool, bool]] = []
        look = b.keeper._passwords.metadata_of

        async def looked(user: User) -> StoredPassword | None:
            seen.append((bool(user.acls), bool(await b.rules())))
            return await look(user)

        monkeypatch.setattr(b.keeper._passwords, "metadata_of", looked)
        await b.declare("alice", authorization={"type": "simple", "acls": [ORDERS]})
        await b.until_said("alice", "True Ready")
        uid = (await b.store.get(USER, "alice"))["metadata"]["uid"]
        remove = [{"op": "remove", "path": "/spec/authorization"}]
        await b.store.patch_if(USER, "alice", uid=uid, tests=[], operations=remove)

        async def removed() -> bool:
            return not seen[-1][0]

        await b.until(removed)
        assert set(seen) == {(True, True), (False, False)}

    play(scenario)


def test_quotas_follow_the_user() -> None:
    async def scenario(b: Bench) -> None:
        async def are(*wanted: dict[str, Any]) -> None:
            async def written() -> bool:
                objects, _ = await b.store.list(ACCESS_RULES)
                return [one for obj in objects for one in obj["spec"].get("quotas", ())] == list(wanted)

            await b.until(written)

        await b.declare("alice", quotas={"producerByteRate": 1048576, "requestPercentage": 55})
        await are({"user": "alice", "producerByteRate": 1048576, "requestPercentage": 55})
        uid = (await b.store.get(USER, "alice"))["metadata"]["uid"]
        change = [{"op": "replace", "path": "/spec/quotas", "value": {"consumerByteRate": 5}}]
        await b.store.patch_if(USER, "alice", uid=uid, tests=[], operations=change)
        await are({"user": "alice", "consumerByteRate": 5})
        remove = [{"op": "remove", "path": "/spec/quotas"}]
        await b.store.patch_if(USER, "alice", uid=uid, tests=[], operations=remove)
        await are()
        assert await b.rules() == {}

    play(scenario)


def test_a_problem_of_one_user_does_not_block_the_others() -> None:
    async def scenario(b: Bench) -> None:
        b.api.refusals[f"{SECRETS}"] = Denied(403, 'secrets "x" is forbidden: exceeded quota: few')
        await b.declare("alice")
        await b.declare("odd", username="\u2168")
        host = {"resource": {"type": "topic", "name": "t"}, "operations": ["Read"], "host": "10.0.0.0/8"}
        await b.declare(
            "net", authentication={"type": "tls"}, username="CN=x", authorization={"acls": [host]}
        )
        await b.until_said("alice", "False RequestRefused: the API server rejected Secret alice")
        await b.until_said("odd", "False InvalidConfig: the name is not in the form of SASLprep")
        await b.until_said("net", "neither an IP address nor *")
        b.api.refusals.clear()
        b.connection = None
        await b.until_said("alice", "False NoListener: Cluster demo has no listener for passwords")
        b.connection = Connection("", "SASL_SSL")
        await b.until_said("alice", "False Creating: waiting for the address")
        b.connection = CONNECTION
        await b.until_said("alice", "True Ready")

    play(scenario)


def test_an_installation_without_passwords_says_so() -> None:
    async def scenario(b: Bench) -> None:
        store = b.keeper._store

        class Forbidding:
            def __getattr__(self, name: str) -> Any:
                return getattr(store, name)

            async def get(self, kind: str, name: str) -> Object:
                if kind == SECRET:
                    raise Denied(403, 'secrets "x" is forbidden')
                return await store.get(kind, name)

        b.keeper._store = cast(Any, Forbidding())
        await b.declare("alice")
        subject = {"username": "CN=x", "authentication": {"type": "tls"}}
        await b.declare("partner", **subject)
        await b.until_said("alice", "False RequestRefused: the API server rejected the credentials of users")
        await b.until_said("partner", "True Ready")

    play(scenario)


def test_settings_are_right_whatever_the_password_is() -> None:
    """Java reads the file as Latin-1 with escapes, and its login module unescapes what stands in quotes."""
    user, password = 'o"brien\\', 'a"b\\c d\u00e9\U0001f511'
    made = client_settings(user, password, CONNECTION)
    lines = dict(line.split("=", 1) for line in made["client.properties"].splitlines())
    read = {
        key: text.encode("ascii").decode("unicode_escape").encode("utf-16", "surrogatepass").decode("utf-16")
        for key, text in lines.items()
    }
    assert read == {key: made[key] for key in read}
    assert read["sasl.jaas.config"].endswith(
        'username="o\\"brien\\\\" password="a\\"b\\\\c d\u00e9\U0001f511";'
    )


def test_the_listener_for_passwords_is_the_one_inside() -> None:
    login = {"authentication": {"type": "scram-sha-512"}}
    listeners = [
        {"name": "PLAIN", "port": 9092},
        {"name": "OUT", "port": 9094, "type": "NodePort", **login},
        {"name": "IN", "port": 9093, "tls": {"secretName": "s"}, **login},
    ]
    cluster = cluster_of({"listeners": listeners})
    assert login_connection(cluster)[:3] == ("", "SASL_SSL", "s"), "it has no address yet"
    assert login_connection(cluster_of({"listeners": listeners[:1]})) is None
    cluster.status["listeners"] = [
        {"name": one["name"], "bootstrap": f"{one['name']}:1"} for one in listeners
    ]
    assert login_connection(cluster)[:3] == ("IN:1", "SASL_SSL", "s")


def test_dev_keeps_passwords_in_files_for_their_owner_alone(tmp_path: Path) -> None:
    async def scenario(b: Bench) -> None:
        folder = tmp_path / "users"
        b.keeper._passwords = FolderPasswords(folder)
        await b.declare("alice")
        await b.until_said("alice", f"the password is in {folder}/alice.properties")
        (file,) = await asyncio.to_thread(lambda: list(folder.iterdir()))
        assert (folder.stat().st_mode & 0o777, file.stat().st_mode & 0o777) == (0o700, 0o600)
        settings = settings_file.load(file).values
        assert settings["bootstrap.servers"] == CONNECTION.bootstrap
        assert await b.knows("alice", settings["sasl.password"])
        await b.delete("alice")

        async def empty() -> bool:
            return not await asyncio.to_thread(lambda: list(folder.iterdir()))

        await b.until(empty)

    play(scenario)


def test_dev_knows_its_listener_for_passwords() -> None:
    protocols = {"SASL_SSL": "SASL_SSL", "MINE": "SASL_PLAINTEXT", "SSL": "SSL"}
    for listeners, expected in (
        ([], None),
        (["SSL://h:1"], None),
        (
            ["SSL://h:1", "mine://localhost:9093"],
            Connection("localhost:9093,localhost:9094", "SASL_PLAINTEXT"),
        ),
    ):
        assert files.login_connection(listeners, protocols, 2) == expected
