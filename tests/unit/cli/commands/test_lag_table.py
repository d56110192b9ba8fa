"""A table with a lag tells an unknown number of lost records from none."""

import pytest

from strandline_cli.commands.lag_table import print_recovery, print_with_losses


@pytest.mark.parametrize(
    ("lag", "losses", "last_column", "reports_unknown"),
    [
        (5, [0, 0], "LAG", False),
        (5, [0, None], "LAG", True),
        (None, [0, None], "LAG", False),
        (5, [7, None], "LOST", False),
    ],
)
def test_an_unknown_loss_does_not_look_like_none(capsys, lag, losses, last_column, reports_unknown):
    print_with_losses(("GROUP", "LAG"), [("audit", 0), ("billing", lag)], losses)
    output = capsys.readouterr()
    assert output.out.splitlines()[0].endswith(last_column)
    assert ("unknown for 1 row" in output.err) is reports_unknown


def test_skipped_records_come_with_the_reset_that_recovers_them(capsys):
    print_with_losses(("TOPIC", "LAG"), [("orders", 0)], [10], [490])
    print_recovery("my group", {("orders", 3): 20})
    output = capsys.readouterr()
    assert output.out.split() == ["TOPIC", "LAG", "LOST", "SKIPPED", "orders", "0", "10", "490"]
    assert "strandline groups reset 'my group' --topic orders --partition 3 --to 20" in output.err
