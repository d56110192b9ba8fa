"""A broker's view reads the same whether a slice is lazy or parsed."""

import gc
from uuid import UUID

import pytest
from tests.harness.cluster.support import offline, partition, partition_set, refs

from strandline_cluster.model import PARTITION_SET, PartitionState, TopicOwner
from strandline_cluster.stores.store import Event, EventType
from strandline_cluster.views.cache import ClusterCache
from strandline_cluster.views.lazy_partitions import LazyPartitions, leaders_of, may_be_reassigning

STATES = (
    partition(1, 2),
    offline(2, 3, elr=refs(2), isr=()),
    partition(1, 2, 3, adding=(3,), removing=(1,), previous=(2, 1), leader_incarnation='é,"],{'),
    partition(3, 1, recovering=True, overrides_factor=3),
)


def loaded(*objects, broker_id=0):
    cache = ClusterCache("dev", broker_id)
    cache.replace(PARTITION_SET, objects)
    return cache


def is_lazy(cache, name="orders"):
    return isinstance(cache.topics[name].slices[0].partitions, LazyPartitions)


def test_a_lazy_slice_reads_like_a_parsed_one():
    part = partition_set(*STATES)
    cache = loaded(part.to_object())
    (lazy,) = cache.partition_sets()
    assert is_lazy(cache)
    assert lazy == part
    assert part == lazy
    assert lazy != partition_set(*reversed(STATES))
    assert leaders_of(lazy) == leaders_of(part) == {state.leader for state in STATES}
    assert lazy.to_object() == part.to_object()
    assert (lazy.partitions[-1], lazy.partitions[1:3]) == (STATES[-1], STATES[1:3])
    assert [cache.partition("orders", index) for index in range(5)] == [*STATES, None]
    with pytest.raises(IndexError):
        lazy.partitions[4]
    assert not any(isinstance(held, PartitionState | tuple) for held in gc.get_referents(lazy.partitions))


@pytest.mark.parametrize("state", [partition(1, 0), partition(1, 2, target=(0, 1))])
def test_a_slice_is_parsed_once_it_lists_the_broker(state):
    cache = loaded(partition_set(*STATES).to_object())
    assert list(cache.topics["orders"].partitions_on(0)) == []
    assert [index for index, _ in cache.topics["orders"].partitions_on(3)] == [1, 2, 3]
    cache.apply(PARTITION_SET, Event(EventType.MODIFIED, partition_set(*STATES, state).to_object()))
    assert not is_lazy(cache)
    assert list(cache.topics["orders"].partitions_on(0)) == ([(4, state)] if 0 in state.replicas else [])


@pytest.mark.parametrize(
    "damage",
    [
        {"isr": [{"broker": 1}]},
        {"isr": 3},
        {"elr": [7]},
        {"adding": None},
        {"replicas": None},
        {"previous": 1},
    ],
)
def test_a_malformed_partition_keeps_the_last_valid_slice(damage):
    cache = loaded(partition_set(*STATES).to_object())
    obj = partition_set(partition(1, 2), partition(2, 1)).to_object()
    obj["spec"]["partitions"][1] |= damage
    assert cache.apply(PARTITION_SET, Event(EventType.MODIFIED, obj)) is None
    assert cache.malformed(PARTITION_SET)
    assert tuple(state for _, state in cache.topics["orders"].partitions()) == STATES


def test_counts_hidden_topics_and_the_saved_copy_are_exact():
    visible = partition_set(*STATES, owner=TopicOwner("team")).to_object()
    hidden = partition_set(*STATES[:2], name="old", topic_id=UUID(int=9)).to_object()
    hidden["spec"]["deleting"] = True
    lazy, parsed = loaded(visible, hidden), loaded(visible, hidden, broker_id=None)
    assert (
        (lazy.partition_count, lazy.replica_count) == (parsed.partition_count, parsed.replica_count) == (4, 8)
    )
    assert (lazy.topics, lazy.hidden_topics) == (parsed.topics, parsed.hidden_topics)
    assert lazy.hidden_topics[UUID(int=9)].partition_count == 2
    assert lazy.to_bytes() == parsed.to_bytes()


def test_a_list_does_not_parse_an_unchanged_slice(monkeypatch):
    obj = partition_set(partition(0, 1)).to_object()
    cache = loaded(obj)
    monkeypatch.setattr("strandline_cluster.views.cache.read_slice", pytest.fail)
    assert cache.replace(PARTITION_SET, [obj]) == []


def test_only_a_lazy_slice_without_moves_is_known_to_have_no_reassignment():
    for state, expected in ((STATES[0], False), (STATES[2], True), (partition(1, 2, target=(2, 3)), True)):
        (part,) = loaded(partition_set(STATES[0], state).to_object()).partition_sets()
        assert may_be_reassigning(part) == expected
