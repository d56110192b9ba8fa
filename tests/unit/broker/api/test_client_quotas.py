"""Quotas that Kafka's tools set and show (KIP-546)."""

from datetime import timedelta
from types import SimpleNamespace
from typing import Any, cast

import pytest
from tests.harness.api.support import CLUSTER_NAME, FakeBroker, FakeConnection, broker
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.api import changes
from strandline_broker.api.dispatch import Dispatcher
from strandline_broker.net.connection import HOLD
from strandline_cluster.access.quotas import Entity, Limit, Quota
from strandline_cluster.model import ACCESS_RULES, AccessRules
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

pytestmark = run_with(run_with_virtual_threads)


EXACT, DEFAULT, ANY = range(3)
PRODUCE, FETCH, REQUEST = "producer_byte_rate", "consumer_byte_rate", "request_percentage"
ALICE, EVERY_USER = {"user": "alice"}, {"user": None}


def entry(entity: dict[str, str | None], **limits: float | None) -> dict[str, Any]:
    return {
        "entity": [{"entity_type": kind, "entity_name": name} for kind, name in entity.items()],
        "ops": [
            {"key": key, "value": value or 0.0, "remove": value is None} for key, value in limits.items()
        ],
    }


async def alter(fake: FakeBroker, *entries: Any, validate_only: bool = False) -> list[tuple[int, str]]:
    body = {"entries": entries, "validate_only": validate_only}
    answer = await fake.call(ApiKey.ALTER_CLIENT_QUOTAS, 1, body)
    return [(one.error_code, one.error_message or "") for one in answer.entries]


async def describe(fake: FakeBroker, *components: tuple[str, int, str | None], strict: bool = False) -> Any:
    rows = [{"entity_type": kind, "match_type": how, "match": name} for kind, how, name in components]
    answer = await fake.call(ApiKey.DESCRIBE_CLIENT_QUOTAS, 1, {"components": rows, "strict": strict})
    if answer.error_code:
        return answer.error_code
    return {
        tuple((part.entity_type, part.entity_name) for part in one.entity): {
            value.key: value.value for value in one.values
        }
        for one in answer.entries
    }


async def test_quotas_are_set_shown_changed_and_removed() -> None:
    async with broker() as fake:
        assert await describe(fake) == {}
        assert await alter(fake, entry(ALICE, **{PRODUCE: 1048576.0})) == [(ErrorCode.NONE, "")]
        both = {"user": "alice", "client-id": None}
        assert await alter(fake, entry(EVERY_USER, **{FETCH: 5.0}), entry(both, **{REQUEST: 12.5}))
        alice, every, combined = (
            (("user", "alice"),),
            (("user", None),),
            (("user", "alice"), ("client-id", None)),
        )
        assert await describe(fake) == {
            alice: {PRODUCE: 1048576.0}, every: {FETCH: 5.0}, combined: {REQUEST: 12.5}
        }  # fmt: skip
        assert {*await describe(fake, ("user", EXACT, "alice"))} == {alice, combined}
        assert {*await describe(fake, ("user", EXACT, "alice"), strict=True)} == {alice}
        assert {*await describe(fake, ("user", DEFAULT, None))} == {every}
        assert {*await describe(fake, ("user", ANY, None), strict=True)} == {alice, every}
        assert {*await describe(fake, ("client-id", ANY, None))} == {combined}
        assert await describe(fake, ("user", EXACT, "")) == {}
        assert await describe(fake, ("ip", ANY, None)) == {}
        await alter(fake, entry(ALICE, **{PRODUCE: None, FETCH: 7.0}), entry(EVERY_USER, **{FETCH: None}))
        assert await describe(fake) == {alice: {FETCH: 7.0}, combined: {REQUEST: 12.5}}


@pytest.mark.parametrize(
    ("wrong", "why"),
    [
        (entry({}, **{PRODUCE: 1.0}), "empty client quota entity"),
        (entry({"user": ""}, **{PRODUCE: 1.0}), "Empty user"),
        (entry({"group": "g"}, **{PRODUCE: 1.0}), "Unhandled"),
        (entry({"ip": "10.0.0.1"}, connection_creation_rate=1.0), "max.connections.per.ip"),
        (entry(ALICE, connection_creation_rate=1.0), PRODUCE),
        (entry(ALICE, **{PRODUCE: 0.0}), "greater than 0"),
        (entry(ALICE, **{PRODUCE: 1.5}), "Long"),
        (entry(ALICE, **{REQUEST: float("nan")}), "greater than 0"),
        (entry(ALICE, **{PRODUCE: 9.0, FETCH: -1.0}), "greater than 0"),
    ],
)
async def test_an_invalid_entity_does_not_affect_the_others(wrong: dict[str, Any], why: str) -> None:
    async with broker() as fake:
        (code, message), fine = await alter(fake, wrong, entry({"user": "bob"}, **{PRODUCE: 2.0}))
        assert (code, fine) == (ErrorCode.INVALID_REQUEST, (ErrorCode.NONE, ""))
        assert why in message
        assert await describe(fake) == {(("user", "bob"),): {PRODUCE: 2.0}}


def test_validation_repetition_and_overflow_write_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(changes, "MAX_QUOTAS", 2)

    async def scenario() -> None:
        async with broker() as fake:
            one = entry(ALICE, **{PRODUCE: 1.0})
            assert await alter(fake, one, validate_only=True) == [(ErrorCode.NONE, "")]
            assert [code for code, _ in await alter(fake, one, one)] == [ErrorCode.INVALID_REQUEST] * 2
            assert await describe(fake) == {}
            many = [entry({"user": str(number)}, **{PRODUCE: 1.0}) for number in range(3)]
            assert [code for code, _ in await alter(fake, *many)] == [ErrorCode.POLICY_VIOLATION] * 3
            assert [code for code, _ in await alter(fake, *many[:2])] == [ErrorCode.NONE] * 2

    run_with_virtual_threads(scenario())


@pytest.mark.parametrize("strict", [True, False])
def test_the_partition_quota_rejects_new_clients_and_throttles_old_ones(strict: bool) -> None:
    """The bucket holds eleven partitions; the topic takes twelve."""
    soon = timedelta(seconds=10)
    code = ErrorCode.THROTTLING_QUOTA_EXCEEDED if strict else ErrorCode.NONE

    def topic(name: str, partitions: int) -> dict[str, Any]:
        fields = {"replication_factor": 1, "assignments": (), "configs": ()}
        return {"name": name, "num_partitions": partitions, **fields}

    async def scenario() -> None:
        async with broker() as fake:
            connection = FakeConnection()

            async def ask(key: ApiKey, version: int, body: dict[str, Any]) -> Any:
                connection.paused_s = 0.0
                answer = await fake.call(key, version, {"timeout": soon, **body}, connection)
                assert answer.throttle_time.total_seconds() == connection.paused_s
                return answer

            await alter(fake, entry({"user": "ANONYMOUS"}, controller_mutation_rate=1.0))
            create = {"validate_only": False}
            (made,) = (await ask(ApiKey.CREATE_TOPICS, 7, {"topics": [topic("a", 12)], **create})).topics
            assert (made.error_code, connection.paused_s) == (ErrorCode.NONE, 0)
            (more,) = (
                await ask(ApiKey.CREATE_TOPICS, 6 if strict else 5, {"topics": [topic("b", 1)], **create})
            ).topics
            assert more.error_code == code
            assert connection.paused_s == (1 if strict else 2)
            grown = {"topics": [{"name": "a", "count": 13, "assignments": None}], **create}
            (larger,) = (await ask(ApiKey.CREATE_PARTITIONS, 3 if strict else 2, grown)).results
            assert larger.error_code == code
            (gone,) = (await ask(ApiKey.DELETE_TOPICS, 5 if strict else 4, {"topic_names": ["a"]})).responses
            assert gone.error_code == code
            assert connection.paused_s == (1 if strict else 2 + 1 + 13)
            if strict:
                fake.clock.advance(1)
                (now,) = (await ask(ApiKey.CREATE_TOPICS, 7, {"topics": [topic("b", 1)], **create})).topics
                assert now.error_code == ErrorCode.NONE

    run_with_virtual_threads(scenario())


async def test_time_counts_for_whose_requests_take_it_and_not_while_they_are_held() -> None:
    async with broker() as fake:
        counted: list[tuple[Any, float]] = []

        def work(connection: Any, *request: Any) -> Any:
            fake.clock.advance(connection.takes_s)
            return HOLD

        def worked(connection: Any, seconds: float) -> None:
            counted.append((connection.name, round(seconds, 3)))

        fake.quotas = cast("Any", SimpleNamespace(on_request=True, record_request_time=worked))
        produce = SimpleNamespace(handle=work, end_of_burst=lambda: fake.clock.advance(0.5))
        dispatcher = Dispatcher(
            fake, cast("Any", produce), cast("Any", None), cast("Any", None), cast("Any", None)
        )
        frame = memoryview(bytes((0, ApiKey.PRODUCE, 0, 9, 0, 0, 0, 1, 255, 255, 0)))
        one, other = (
            cast("Any", SimpleNamespace(name=name, takes_s=takes_s, context=None, client_id="c"))
            for name, takes_s in (("one", 0.1), ("other", 0.2))
        )
        dispatcher.handle(one, frame)  # held: its burst ends without a word
        fake.clock.advance(30)
        dispatcher.handle(other, frame)
        dispatcher.handle(other, frame)
        dispatcher.end_of_burst()
        assert counted == [("other", 0.9)]
        fake.quotas.on_request = False
        dispatcher.handle(one, frame)
        dispatcher.end_of_burst()
        assert len(counted) == 1


async def test_quotas_of_a_user_resource_cannot_be_changed_by_clients() -> None:
    async with broker() as fake:
        quota = Quota(Entity("alice"), {Limit.PRODUCE: 9.0})
        declared = AccessRules(CLUSTER_NAME, "User/alice", (), quotas=(quota,))
        await fake.store.create(ACCESS_RULES, declared.to_object())
        await fake.view.wait_until(lambda view: bool(view.access_rules()), 10)
        (refusal, why), other = await alter(
            fake, entry(ALICE, **{PRODUCE: 1.0}), entry(EVERY_USER, **{PRODUCE: 1.0})
        )
        assert (refusal, other) == (ErrorCode.POLICY_VIOLATION, (ErrorCode.NONE, ""))
        assert "User/alice" in why
        assert await describe(fake, ("user", EXACT, "alice")) == {(("user", "alice"),): {PRODUCE: 9.0}}


@pytest.mark.parametrize(
    ("components", "code"),
    [
        ([("", ANY, None)], ErrorCode.INVALID_REQUEST),
        ([("group", ANY, None)], ErrorCode.UNSUPPORTED_VERSION),
        ([("user", ANY, None), ("user", EXACT, "a")], ErrorCode.INVALID_REQUEST),
        ([("user", EXACT, None)], ErrorCode.INVALID_REQUEST),
        ([("user", DEFAULT, "a")], ErrorCode.INVALID_REQUEST),
        ([("user", 3, None)], ErrorCode.INVALID_REQUEST),
        ([("user", ANY, None), ("ip", ANY, None)], ErrorCode.INVALID_REQUEST),
    ],
)
async def test_filters_without_a_meaning_are_rejected(components: Any, code: ErrorCode) -> None:
    async with broker() as fake:
        assert await describe(fake, *components) == code
