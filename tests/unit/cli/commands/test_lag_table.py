"""A table with a lag tells an unknown number of lost records from none."""

import pytest

from strandline_cli.commands.lag_table import print_with_losses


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
