"""SCRAM credentials that Kafka clients manage (KIP-554)."""

import hashlib
from typing import Any

import pytest
from tests.harness.api.support import CLUSTER_NAME, FakeBroker, broker
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.security.users import ScramMechanism, stored_users
from strandline_cluster.access.user_credentials import (
    UserEntry,
    change_credentials,
    credentials_secret_name,
    entries_of,
    read_credentials,
)
from strandline_cluster.model import CLUSTER_STATE, SECRET
from strandline_cluster.stores.store import Unavailable
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

pytestmark = run_with(run_with_virtual_threads)


SHA_256, SHA_512 = 1, 2
SALT = b"0123456789abcdef"


def upsertion(name: str, password: str = "geheim", mechanism: int = SHA_256, **fields: Any) -> dict[str, Any]:
    iterations = fields.get("iterations", 4096)
    hash_name = "sha512" if mechanism == SHA_512 else "sha256"
    salted = hashlib.pbkdf2_hmac(hash_name, password.encode(), SALT, max(iterations, 1))
    made = {"iterations": iterations, "salt": SALT, "salted_password": salted}
    return {"name": name, "mechanism": mechanism, **made, **fields}


def deletion(name: str, mechanism: int = SHA_256) -> dict[str, Any]:
    return {"name": name, "mechanism": mechanism}


async def alter(fake: FakeBroker, *upsertions: Any, deletions: Any = ()) -> dict[str, tuple[ErrorCode, str]]:
    body = {"upsertions": upsertions, "deletions": deletions}
    answer = await fake.call(ApiKey.ALTER_USER_SCRAM_CREDENTIALS, 0, body)
    return {row.user: (row.error_code, row.error_message or "") for row in answer.results}


async def describe(fake: FakeBroker, *names: str) -> dict[str, Any]:
    body = {"users": [{"name": name} for name in names] or None}
    answer = await fake.call(ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS, 0, body)
    assert answer.error_code == ErrorCode.NONE, answer.error_message
    return {
        row.user: [(info.mechanism, info.iterations) for info in row.credential_infos] or row.error_code
        for row in answer.results
    }


async def test_a_user_is_created_changed_and_removed() -> None:
    async with broker() as fake:
        assert await describe(fake) == {}
        made = await alter(fake, upsertion("alice"), upsertion("bob", mechanism=SHA_512, iterations=8192))
        assert made == {"alice": (ErrorCode.NONE, ""), "bob": (ErrorCode.NONE, "")}
        assert await describe(fake) == {"alice": [(SHA_256, 4096)], "bob": [(SHA_512, 8192)]}
        entries = entries_of(await read_credentials(fake.store, CLUSTER_NAME)).values()
        users, problems = stored_users(((one.name, one.credentials) for one in entries), b"s" * 32)
        assert not problems
        assert users.find("alice", ScramMechanism.SHA_256).credential.verifies("geheim")
        assert users.find("bob", ScramMechanism.SHA_512).credential.verifies("geheim")
        await alter(fake, upsertion("alice", mechanism=SHA_512), deletions=[deletion("bob", SHA_512)])
        assert await describe(fake) == {"alice": [(SHA_256, 4096), (SHA_512, 4096)]}
        assert await describe(fake, "bob") == {"bob": ErrorCode.RESOURCE_NOT_FOUND}
        assert await describe(fake, "alice", "alice") == {"alice": ErrorCode.DUPLICATE_RESOURCE}


@pytest.mark.parametrize(
    ("change", "code", "why"),
    [
        (upsertion(""), ErrorCode.UNACCEPTABLE_CREDENTIAL, "Username must not be empty"),
        (upsertion("a", mechanism=0), ErrorCode.UNSUPPORTED_SASL_MECHANISM, "Unknown SCRAM mechanism"),
        (upsertion("a", iterations=4095), ErrorCode.UNACCEPTABLE_CREDENTIAL, "Too few iterations"),
        (upsertion("a", iterations=16385), ErrorCode.UNACCEPTABLE_CREDENTIAL, "Too many iterations"),
        (upsertion("a", salt=b""), ErrorCode.UNACCEPTABLE_CREDENTIAL, "1 to 64 bytes"),
        (upsertion("a", salted_password=b"short"), ErrorCode.UNACCEPTABLE_CREDENTIAL, "32 bytes"),
        (upsertion("CN=orders,O=Example"), ErrorCode.UNACCEPTABLE_CREDENTIAL, "reserved"),
        (upsertion("system:serviceaccount:a:b"), ErrorCode.UNACCEPTABLE_CREDENTIAL, "reserved"),
        (upsertion("__broker"), ErrorCode.UNACCEPTABLE_CREDENTIAL, "reserved"),
        (upsertion("ANONYMOUS"), ErrorCode.UNACCEPTABLE_CREDENTIAL, "reserved"),
        (upsertion("*"), ErrorCode.UNACCEPTABLE_CREDENTIAL, "reserved"),
        (upsertion("\u2168"), ErrorCode.UNACCEPTABLE_CREDENTIAL, "SASLprep"),
    ],
)
async def test_an_invalid_change_does_not_affect_other_users(
    change: dict[str, Any], code: ErrorCode, why: str
) -> None:
    async with broker() as fake:
        answers = await alter(fake, change, upsertion("other"))
        assert answers["other"][0] == ErrorCode.NONE
        assert answers[change["name"]][0] == code
        assert why in answers[change["name"]][1]
        assert list(await describe(fake)) == ["other"]


async def test_the_changes_of_one_user_are_atomic() -> None:
    async with broker() as fake:
        twice = await alter(fake, upsertion("a", "1"), upsertion("a", "2"), upsertion("b"))
        assert [code for code, _ in twice.values()] == [ErrorCode.DUPLICATE_RESOURCE, ErrorCode.NONE]
        half = await alter(fake, upsertion("b", "new", SHA_512), upsertion("b", iterations=1))
        assert half["b"][0] == ErrorCode.UNACCEPTABLE_CREDENTIAL
        absent = await alter(fake, upsertion("c"), deletions=[deletion("c", SHA_512), deletion("d")])
        assert {code for code, _ in absent.values()} == {ErrorCode.RESOURCE_NOT_FOUND}
        assert await describe(fake) == {"b": [(SHA_256, 4096)]}


async def test_a_declared_user_is_changed_where_it_is_declared() -> None:
    async with broker() as fake:
        made = {"salt": "", "iterations": 4096}
        entry = UserEntry("alice", {"SCRAM-SHA-512": made}, source="x/1")
        await change_credentials(fake.store, CLUSTER_NAME, lambda _: {"user.alice-in-git": entry})
        for answers in (
            await alter(fake, upsertion("alice")),
            await alter(fake, deletions=[deletion("alice", SHA_512)]),
        ):
            assert answers["alice"][0] == ErrorCode.POLICY_VIOLATION
            assert "User resource alice-in-git" in answers["alice"][1]
        assert await describe(fake) == {"alice": [(SHA_512, 4096)]}


async def test_kafka_admin_can_forbid_creating_users() -> None:
    async with broker(cluster={"kafkaAdmin": "None"}) as fake:
        assert (await alter(fake, upsertion("alice")))["alice"][0] == ErrorCode.POLICY_VIOLATION


async def test_the_number_of_users_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    async with broker() as fake:
        monkeypatch.setattr("strandline_cluster.access.user_credentials.MAX_BYTES", 800)
        assert (await alter(fake, upsertion("a"), upsertion("b")))["a"][0] == ErrorCode.NONE
        assert (await alter(fake, upsertion("c")))["c"][0] == ErrorCode.POLICY_VIOLATION
        assert (await alter(fake, deletions=[deletion("a")]))["a"][0] == ErrorCode.NONE
        assert (await alter(fake, upsertion("c")))["c"][0] == ErrorCode.NONE


def test_keys_are_stored_only_in_the_secret(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        async with broker() as fake:
            await alter(fake, upsertion("alice"))
            secret = await fake.store.get(SECRET, credentials_secret_name(CLUSTER_NAME))
            (key,) = [value for name, value in secret["data"].items() if name.startswith("client.")]
            state = await fake.store.get(CLUSTER_STATE, CLUSTER_NAME)
            version = secret["metadata"]["resourceVersion"]
            assert state["metadata"]["annotations"] == {"strandline.io/users-version": version}
            assert key not in caplog.text
            await alter(fake, deletions=[deletion("alice")])
            again = await fake.store.get(SECRET, credentials_secret_name(CLUSTER_NAME))
            assert set(again["data"]) == {"salt-secret"}

    caplog.set_level("DEBUG")
    run_with_virtual_threads(scenario())


class Away:
    """A store that cannot be reached, or whose server denies what is asked."""

    def __init__(self, *, denied: bool) -> None:
        self.error = Unavailable("403 forbidden")
        self.error.denied = denied  # type: ignore[misc]

    async def get(self, kind: str, name: str) -> None:
        raise self.error


@pytest.mark.parametrize(
    ("denied", "code"), [(False, ErrorCode.REQUEST_TIMED_OUT), (True, ErrorCode.POLICY_VIOLATION)]
)
async def test_a_store_failure_is_reported(denied: bool, code: ErrorCode) -> None:
    async with broker() as fake:
        store, fake.store = fake.store, Away(denied=denied)  # type: ignore[assignment]
        answers = await alter(fake, upsertion("alice"))
        fake.store = store
        assert answers["alice"][0] == code
        assert ("scram-sha-512" in answers["alice"][1]) == denied


async def test_the_quota_request_of_kafka_configs_succeeds() -> None:
    async with broker() as fake:
        component = {"entity_type": "user", "match_type": 2, "match": None}
        body = {"components": [component], "strict": False}
        answer = await fake.call(ApiKey.DESCRIBE_CLIENT_QUOTAS, 1, body)
        assert (answer.error_code, answer.entries) == (ErrorCode.NONE, ())
