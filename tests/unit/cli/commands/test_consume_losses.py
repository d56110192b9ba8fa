"""`consume` tells deleted and lost records from other gaps between offsets."""

from types import SimpleNamespace

import pytest

from strandline_cli.commands import consume_losses
from strandline_cli.commands.consume_losses import GapWatch

PARTITION = ("t", 0)


@pytest.mark.parametrize(
    ("group", "offset", "log_start", "warning"),
    [
        ("g", 60, 50, "lost 48 records"),
        (None, 60, 50, "skipped 48 offsets of t-0 before offset 50"),
        ("g", 60, 2, ""),
        ("g", 3, 50, ""),
    ],
)
def test_only_a_gap_below_the_log_start_is_a_loss(capsys, group, offset, log_start, warning):
    gaps = GapWatch(SimpleNamespace(get_watermark_offsets=lambda *_, **__: (log_start, 100)), None, group)
    gaps.advance(PARTITION, 1, 2)
    gaps.advance(PARTITION, offset, offset + 1)
    printed = capsys.readouterr().err
    assert warning in printed if warning else not printed


@pytest.mark.parametrize(
    ("offset", "earliest", "warning"),
    [(11, 11, "skipped 1 offset "), (60, 50, "skipped 40 offsets"), (60, 0, ""), (10, 50, "")],
)
def test_a_gap_at_the_start_is_compared_with_the_earliest_offset(
    capsys, monkeypatch, offset, earliest, warning
):
    monkeypatch.setattr(consume_losses, "known_offsets", lambda *_: {PARTITION: earliest})
    gaps = GapWatch(None, None, None)
    gaps.reset({PARTITION: 10})
    gaps.advance(PARTITION, offset, offset + 1)
    printed = capsys.readouterr().err
    assert warning in printed if warning else not printed
