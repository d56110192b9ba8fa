"""A transaction stays open for readers until its marker is replicated."""

import random

from tests.harness.histories.transactions import World
from tests.harness.replica.transactional import end, write


def test_readers_wait_for_the_marker_to_be_committed() -> None:
    world = World(random.Random(0))
    partition = world.partition
    write(partition, [b"a"], (1, 0, 0))
    partition.follower_fetched(1, 1, 1, 0, 0.0)
    end(partition, 1, 0, commit=True)
    assert partition.last_stable_offset == 0
    partition.follower_fetched(1, 1, 2, 0, 0.0)
    assert partition.last_stable_offset == 2
