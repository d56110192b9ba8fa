"""Which changes put records at risk, and how commands describe the numbers."""

import threading
from pathlib import Path

import click
import pytest

from strandline_cli.client.admin import loss_counts
from strandline_cli.client.connection import Target
from strandline_cli.retention_text import describe_loss
from strandline_cli.topic_losses import Cause, Hazard, LogSize, Loss, TopicChange, estimate_excess, hazards_of

COMPACT = {"cleanup.policy": "compact"}


@pytest.mark.parametrize(
    ("before", "after", "causes"),
    [
        ({}, {"retention.ms": "0", "retention.bytes": "0"}, [Cause.AGE, Cause.SIZE]),
        ({"retention.ms": "30"}, {}, []),
        ({}, {"retention.ms": "-1", "local.retention.ms": "1"}, []),
        (COMPACT, COMPACT | {"retention.ms": "30"}, []),
        (COMPACT, {"cleanup.policy": "compact,delete"}, [Cause.AGE]),
        ({}, COMPACT, [Cause.COMPACTION]),
    ],
)
def test_only_limits_that_take_effect_are_hazards(before, after, causes):
    assert [hazard.cause for hazard in hazards_of(TopicChange("audit", before, after))] == causes


def test_a_size_limit_also_applies_to_records_that_are_only_in_the_bucket():
    assert estimate_excess([LogSize(1000, 100, 10_000), LogSize(5, 5, 500)], 20_000) == 800
    assert estimate_excess([LogSize(1000, 0, 0)], 20_000) is None
    assert estimate_excess([LogSize(1000, 100, 100)], 20_000) is None


@pytest.mark.parametrize(
    ("numbers", "amount"),
    [
        ({}, "an unknown number of records"),
        ({"total": 50_000, "affected": 0, "is_partial": True}, "an unknown part of its 50,000 records"),
        ({"total": 50_000, "affected": 7, "is_partial": True}, "at least 7 of its 50,000 records"),
    ],
)
def test_an_incomplete_count_is_never_harmless(numbers, amount):
    loss = Loss(Hazard("audit", Cause.COMPACTION), **numbers)
    assert amount in describe_loss(loss)
    assert describe_loss(loss).endswith("(docs/guides/undo.md)")
    assert not loss.is_harmless


def test_a_request_that_hangs_does_not_hold_back_the_change(monkeypatch):
    released, gave_up = threading.Event(), threading.Event()

    def hang(_target):
        released.wait(5)
        gave_up.set()
        raise click.ClickException("no response")

    monkeypatch.setattr(Target, "admin", hang)
    monkeypatch.setattr(loss_counts, "_COUNTING_S", 0.01)
    target, hazard = Target(None, Path(), {}), Hazard("audit", Cause.DELETION)
    assert loss_counts.count_losses(target, [hazard]) == [Loss(hazard)]
    assert not loss_counts.read_group_offsets(target, ["audit"]).is_complete
    assert not gave_up.is_set()
    released.set()
