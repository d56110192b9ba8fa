"""Which quota applies to a client, and the resulting throttle time."""

import random

import pytest

from strandline_broker.security import quotas
from strandline_broker.security.quotas import Meter, QuotaRegistry
from strandline_cluster.access.quotas import DEFAULT, Entity, Limit, Quota

PRECEDENCE = [
    Entity("alice", "shop"),
    Entity("alice", DEFAULT),
    Entity("alice"),
    Entity(DEFAULT, "shop"),
    Entity(DEFAULT, DEFAULT),
    Entity(DEFAULT),
    Entity(None, "shop"),
    Entity(None, DEFAULT),
]


def book(*limits: tuple[Entity, float], limit: Limit = Limit.PRODUCE) -> QuotaRegistry:
    return QuotaRegistry(Quota(entity, {limit: value}) for entity, value in limits)


def meter(rate: float) -> Meter:
    found = book((Entity("u"), rate)).meter(Limit.PRODUCE, "u", "")
    assert found is not None
    return found


@pytest.mark.parametrize("first", range(len(PRECEDENCE)))
def test_the_most_specific_quota_counts(first: int) -> None:
    found = book(*((entity, 1.0 + number) for number, entity in enumerate(PRECEDENCE) if number >= first))
    counts = found.meter(Limit.PRODUCE, "alice", "shop")
    assert counts is not None
    assert (counts.limit, counts.entity) == (1.0 + first, PRECEDENCE[first])
    assert found.meter(Limit.FETCH, "alice", "shop") is None, "each limit for itself"


def test_clients_share_a_quota_as_its_entity_says() -> None:
    of_user = book((Entity("alice"), 1.0), (Entity(None, DEFAULT), 1.0))
    one, other, foreign, namesake = (
        of_user.meter(Limit.PRODUCE, user, client_id)
        for user, client_id in (("alice", "a"), ("alice", "b"), ("bob", "a"), ("carol", "a"))
    )
    assert one is other
    assert foreign is not one
    assert foreign is namesake, "a quota for client ids does not look at users"
    each = book((Entity(DEFAULT, DEFAULT), 1.0))
    assert each.meter(Limit.PRODUCE, "alice", "a") is not each.meter(Limit.PRODUCE, "alice", "b")


def test_the_delay_is_zero_within_the_quota_and_then_restores_the_average() -> None:
    used = meter(1_000_000)
    assert used.use(10_000_000, 100.0) == 0, "the window is empty"
    assert used.use(2_000_000, 100.0) == pytest.approx(2.0)
    assert used.use(1_000_000, 102.0) == pytest.approx(3.0), "all of that is still in the window"
    assert used.use(10_000_000, 111.0) == pytest.approx(1.0), "only what came at 102 still is"
    assert meter(1).use(1e12, 0.0) == quotas.MAX_DELAY_S


@pytest.mark.parametrize("seed", range(5))
def test_a_client_that_obeys_delays_approaches_its_rate(seed: int) -> None:
    """A producer of 1 MB/s sends batches of up to 100 kB for ten minutes, as fast as it may."""
    rng = random.Random(seed)
    used, now, written = meter(1_000_000), rng.uniform(0, 1000), 0.0
    began = now
    while now - began < 600:
        amount = rng.uniform(1_000, 100_000)
        written += amount
        now += used.use(amount, now) + 0.001
    assert 0.97 < written / 1_000_000 / (now - began) < 1.05


def test_windows_forget_what_is_older() -> None:
    """Compare with the plain sum over ten whole seconds and the current one."""
    rng = random.Random(7)
    used, now, history = meter(100), 0.0, []
    for _ in range(3_000):
        now += rng.choice((0.0, 0.1, 0.9, 1.0, 5.0, 9.99, 10.0, 11.0, 40.0))
        amount = rng.randrange(0, 900)
        history.append((int(now), amount))
        in_window = sum(one for second, one in history[-500:] if second >= int(now) - 10)
        expected = max(in_window / 100 - (10 + now - int(now)), 0)
        assert used.use(amount, now) == pytest.approx(expected, abs=1e-6)


def test_meters_for_arbitrary_client_ids_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quotas, "MAX_METERS", 100)
    each = book((Entity(None, DEFAULT), 1.0))
    seen = [each.meter(Limit.PRODUCE, "u", f"{number}-{'x' * 10_000}") for number in range(300)]
    assert len({id(one) for one in seen}) == 300
    remembered = each._meters[Limit.PRODUCE]
    assert len(remembered) == 100
    assert max(len(entity.client_id or "") for entity in remembered) <= quotas.MAX_NAME_BYTES + 1


def test_partitions_are_rejected_only_when_the_bucket_is_overdrawn() -> None:
    two = book((Entity("u"), 2.0), limit=Limit.MUTATION).bucket("u", "c")
    assert two is not None
    assert two.take(100, 50.0, strict=True) == 0, "a full bucket may be overdrawn once: by 78"
    assert two.take(1, 50.0, strict=True) == pytest.approx(39.0)
    assert two.take(1, 60.0, strict=True) == pytest.approx(29.0), "who was refused took nothing"
    assert two.take(1, 89.0, strict=True) == 0
    assert two.take(3, 89.0, strict=False) == pytest.approx(2.0), "older clients are served, and pause"
    assert two.take(22, 1000.0, strict=False) == 0, "it holds what eleven seconds bring"
    assert two.take(1, 1000.0, strict=False) == pytest.approx(0.5)


def test_a_change_keeps_what_was_used() -> None:
    quota = book((Entity("u"), 100.0))
    used = quota.meter(Limit.PRODUCE, "u", "c")
    assert used is not None
    assert used.use(1_000, 5.0) == 0
    quota.replace([Quota(Entity("u"), {Limit.PRODUCE: 50.0})])
    assert quota.meter(Limit.PRODUCE, "u", "c") is used
    assert used.use(0, 5.0) == pytest.approx(10.0)
    quota.replace([])
    assert quota.meter(Limit.PRODUCE, "u", "c") is None


def test_stored_quotas_read_as_they_were_written() -> None:
    for entity in PRECEDENCE:
        quota = Quota(entity, {Limit.PRODUCE: 1024.0, Limit.REQUEST: 12.5})
        assert Quota.from_object(quota.to_object()) == quota
    assert quota.to_object() == {"clientId": "", "producerByteRate": 1024, "requestPercentage": 12.5}
    for value in (0, -1, "1", True, float("inf"), float("nan")):
        with pytest.raises(ValueError, match="positive number"):
            Quota.from_object({"user": "a", "producerByteRate": value})
