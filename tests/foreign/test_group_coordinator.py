"""The group shard against the coordinator in Kafka's `kafka-group-coordinator` jar, on random request sequences.

Responses, epochs and states must be equal after every step. Kafka's coordinator is given our target assignments, because
all later epochs depend on them. What its own assignors compute is compared by balance and by the partitions moved. At a
failover each coordinator loads the other's log, which checks the record formats in both directions.

GROUP_SEEDS=FIRST:END selects the sequences, and `-rP` shows what they covered.
"""

import os
import random
import subprocess
import sys
from collections import Counter
from functools import partial

import pytest
from tests.foreign.coordinator_oracle import ComparedCoordinator, KnownDifferenceError
from tests.harness.group.consumers import GROUP, RandomClients
from tests.real.kafka.java_programs import program_command
from tests.real.kafka.kafka_jars import PROTOCOL_VERSION

from strandline_broker.group.config import GroupConfig

pytestmark = pytest.mark.foreign
STEPS = 150
STEPS_AFTER_ROLLBACK = 20


def draw_steps(clients, rng):
    """Yield the steps of a sequence. A downgrade is rare by chance, so every sequence has a rollback of its clients."""
    coordinator = clients.coordinator

    def random_steps(count):
        for _ in range(count):
            yield partial(coordinator.reload, rng) if rng.random() < 0.02 else clients.step

    yield from random_steps(STEPS)
    if coordinator.shard.is_consumer_group(GROUP):
        for member_id, member in list(coordinator.group.members.items()):
            if not member.classic:
                yield partial(clients.remove_member, member_id, member.instance_id)
    yield from random_steps(STEPS_AFTER_ROLLBACK)


def run_sequence(oracle, seed, counts):
    rng = random.Random(seed)
    config = GroupConfig(
        initial_rebalance_delay_ms=0,
        consumer_max_size=rng.choice((4, 100, 100)),
        consumer_migration_policy=rng.choice(("bidirectional",) * 5 + ("upgrade", "downgrade", "disabled")),
    )
    coordinator = ComparedCoordinator(oracle, config, counts, a=rng.randint(1, 12), b=5, c=3)
    clients = RandomClients(coordinator, rng)
    try:
        for step in draw_steps(clients, rng):
            step()
            coordinator.compare()
            counts["steps"] += 1
    except KnownDifferenceError as difference:
        counts[f"sequences ended early: {difference}"] += 1
    except AssertionError as error:
        return "\n".join(map(str, (f"seed {seed}", *coordinator.history[-5:], error)))
    return None


def test_the_shard_and_kafkas_coordinator_agree():
    seeds = range(*map(int, os.environ.get("GROUP_SEEDS", "0:50").split(":")))
    counts = Counter()
    command = program_command("CoordinatorOracle", version=PROTOCOL_VERSION)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as oracle:
        failures = [failure for seed in seeds if (failure := run_sequence(oracle, seed, counts))]
    sys.stdout.writelines((f"{count:8} {name}\n" for name, count in sorted(counts.items())))
    assert not failures, f"{len(failures)} sequences differ:\n\n" + "\n\n".join(failures[:3])
    for name in ("conversions to classic", "conversions to consumer", "failovers"):
        assert counts[name], f"the sequences had no {name}"
    for measure, tolerance in (("squared loads", 1.01), ("moves", 1.05)):
        name = f"uniform, different subscriptions: {measure}"
        assert counts[f"{name}, Strandline"] <= tolerance * counts[f"{name}, Kafka"]
