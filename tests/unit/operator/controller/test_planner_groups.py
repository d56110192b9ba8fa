"""A plan for a large cluster keeps each slice on few brokers, and moves nothing to form groups."""

from collections import Counter
from uuid import UUID

import pytest
from tests.harness.cluster.support import broker, partition, partition_set

from strandline_cluster.partitions.broker_groups import GROUP_SIZE
from strandline_operator.controller.brokers.planner import Objective, plan

BROKERS = tuple(broker(number, rack=f"rack-{number % 3}") for number in range(30))


def slices(width, count):
    """Return slices of 24 partitions that are each on `width` of the first 24 brokers, with even leaders."""
    made = []
    for number in range(count):
        states = [
            partition(
                *((number * width + position + offset) % width + number * width % 24 for offset in range(3))
            )
            for position in range(24)
        ]
        made.append(partition_set(*states, name=f"t{number}", topic_id=UUID(int=number)))
    return made


def after(parts, objective):
    moved = {(move.topic, move.partition): move.after for move in plan(parts, objective).moves}
    return [
        [moved.get((part.topic_name, index), state.replicas) for index, state in enumerate(part.partitions)]
        for part in parts
    ]


def widths(placed):
    return [len({broker_id for replicas in part for broker_id in replicas}) for part in placed]


def test_an_emptied_broker_is_replaced_by_one_broker_in_each_slice():
    placed = after(slices(GROUP_SIZE, 4), Objective(BROKERS[:25], emptied=frozenset({0}), spread=False))
    assert all(0 not in replicas for part in placed for replicas in part)
    assert widths(placed) == [GROUP_SIZE] * 4


def test_new_brokers_get_their_share_from_few_slices():
    placed = after(slices(GROUP_SIZE, 20), Objective(BROKERS))
    counts = Counter(broker_id for part in placed for replicas in part for broker_id in replicas)
    assert all(abs(counts[number] - 48) <= 5 for number in range(30))
    assert all(len({broker_id % 3 for broker_id in replicas}) == 3 for part in placed for replicas in part)
    assert sum(widths(placed)) <= 20 * (GROUP_SIZE + 1)


@pytest.mark.parametrize("width", [GROUP_SIZE, 24], ids=["grouped", "placed by an older version"])
def test_an_even_cluster_moves_nothing(width):
    assert plan(slices(width, 4), Objective(BROKERS[:24])).moves == ()
