"""`python -m tests.simulation.run --shrink` with a seed that does not fail."""

from tests.simulation.run import main


def test_a_passing_seed_is_reported_instead_of_raising(capsys):
    assert main(["--shrink", "17"]) == 0
    assert "Nothing to shrink" in capsys.readouterr().out
