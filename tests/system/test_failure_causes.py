"""A broker that cannot start or replicate makes the cause available to the operator."""

import subprocess
import sys
from pathlib import Path

import pytest
from tests.harness.brokers.in_process import run_on_real_time
from tests.harness.peers.support import between_brokers
from tests.real.waiting import HANG_TIMEOUT_S
from tests.virtual.async_plugin import run_with

from strandline_broker.net.peers import PeerTokenRejected
from strandline_broker.problems import Kind, Problems
from strandline_broker.seams.local_network import LocalNetwork


def test_the_reason_of_an_exit_is_in_the_termination_message(tmp_path):
    message, config = tmp_path / "termination-log", tmp_path / "broker.yaml"
    config.write_text(
        f"broker_id: 0\ndata_dir: {config}/data\nstore: sqlite:{tmp_path}/cluster.db\ntermination_message_file: {message}\n"
    )
    command = [Path(sys.executable).with_name("strandline"), "broker", "--config", config]
    result = subprocess.run(command, capture_output=True, text=True, timeout=HANG_TIMEOUT_S, check=False)
    assert result.returncode == 1, result.stderr
    assert "Not a directory" in message.read_text()


def test_the_traceback_of_an_unexpected_error_precedes_the_message_that_refers_to_it(tmp_path):
    code = """
import sys
from strandline_broker import run
from strandline_broker.config.broker import load
run.raise_limit = lambda: 1 / 0
sys.exit(run.run(load(None, ["broker_id=0", "data_dir=data", "store=sqlite:cluster.db"], {})))
"""
    command = [sys.executable, "-c", code]
    result = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, timeout=HANG_TIMEOUT_S, check=False
    )
    assert result.returncode == 1
    assert result.stderr.index("Traceback") < result.stderr.index("unexpected ZeroDivisionError")


@run_with(run_on_real_time)
async def test_a_rejected_token_is_a_problem_until_the_rejections_end(tmp_path, tmp_path_factory):
    problems = Problems(lambda: 0)
    async with (
        between_brokers(tmp_path) as leader,
        between_brokers(tmp_path_factory.mktemp("follower"), "b" * 64) as follower,
    ):
        with pytest.raises(PeerTokenRejected):
            await follower.inter_broker.peers(LocalNetwork()).connect("127.0.0.1", leader.port)
        await follower.inter_broker.report_rejections(problems)
        assert [problem.kind for problem in problems] == [Kind.INTER_BROKER_TOKEN_REJECTED]
        follower.clock.advance(31)
        await follower.inter_broker.report_rejections(problems)
        assert not list(problems)
