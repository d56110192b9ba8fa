"""The random histories of the archiver detect broken rules and reach the states that matter."""

from dataclasses import replace

import pytest
from tests.harness.histories.archiver import Chaos, check_uploads

from strandline_tiered.formats.manifest import PageRef
from strandline_tiered.protocol.machine import ArchiverPhase
from strandline_tiered.protocol.rules import RULES, Rules


def run_all(seeds: range, rules: Rules) -> None:
    for seed in seeds:
        check_uploads(seed, rules)


@pytest.mark.parametrize(
    "rules",
    [
        replace(RULES, shows_successor=lambda names, leader_epoch: False),
        replace(RULES, is_collectable=lambda name_epoch, leader_epoch: True),
        replace(RULES, unreferenced_from=lambda sequence: 0),
        replace(RULES, next_sequence=lambda sequence, stored: stored + 1),
    ],
    ids=["looks", "scrubs", "deletes", "sequences"],
)
def test_a_broken_rule_is_noticed(rules: Rules) -> None:
    with pytest.raises(AssertionError):
        run_all(range(40), rules)


def test_the_histories_reach_the_relevant_states() -> None:
    pages = scrubs = superseded = deleted = 0
    for seed in range(10):
        chaos = Chaos(seed)
        for _ in range(600):
            chaos.act()
            scrubs += any(tenure.state.is_scrubbing for tenure in chaos.tenures)
            superseded += any(tenure.state.phase is ArchiverPhase.SUPERSEDED for tenure in chaos.tenures)
        truth = chaos.check()
        assert truth is not None
        pages += any(isinstance(part, PageRef) for part in truth.parts)
        deleted += max(broker.start for broker in chaos.brokers)
    assert min(pages, scrubs, superseded, deleted) > 0, (pages, scrubs, superseded, deleted)
