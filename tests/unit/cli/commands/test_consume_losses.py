"""`consume --group` tells deleted records from other gaps between offsets."""

from types import SimpleNamespace

import pytest

from strandline_cli.commands.consume_losses import GapWatch


@pytest.mark.parametrize(
    ("offset", "log_start", "warning"), [(60, 50, "lost 48 records"), (60, 2, ""), (3, 50, "")]
)
def test_only_a_gap_below_the_log_start_is_a_loss(capsys, offset, log_start, warning):
    gaps = GapWatch(SimpleNamespace(get_watermark_offsets=lambda *_, **__: (log_start, 100)), "g")
    gaps.advance(("t", 0), 1, 2)
    gaps.advance(("t", 0), offset, offset + 1)
    printed = capsys.readouterr().err
    assert warning in printed if warning else not printed
