"""A week's number of upload deadlines leaves few segments."""

from tests.harness.quiet_logs import ROUND_S, check_age
from tests.harness.virtual_run import run_with_processes
from tests.simulation.loop import VirtualLoop

DEADLINES = 2100


def test_quiet_logs_keep_few_segments(tmp_path):
    run_with_processes(lambda _: check_age(tmp_path, DEADLINES), VirtualLoop(limit_s=2 * ROUND_S * DEADLINES))
