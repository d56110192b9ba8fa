"""The example of the tiering guide prints what the page shows, and the records leave the volumes."""

import pytest
from tests.harness import search
from tests.harness.manual.pages import commands, run_shell
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import wait_for

pytestmark = [
    pytest.mark.deep,
    pytest.mark.skipif(not search.FULL, reason="not in the slice; it needs real time"),
]


def test_records_leave_the_volumes_and_stay_readable(tmp_path):
    create, produce, flush, describe, consume, *_on_kubernetes = commands("docs/guides/tiering.md")

    def prints_its_output(command):
        done = run_shell(tmp_path, command.line)
        assert done.returncode == 0, done.stderr
        return command.matches(done.stdout)

    def bytes_on_volumes():
        segments = tmp_path.glob(".strandline/broker-*/data/readings-0/*.log")
        return sum(segment.stat().st_size for segment in segments)

    with DevCluster(tmp_path / ".strandline", brokers=3):
        assert prints_its_output(create)
        assert prints_its_output(produce)
        assert bytes_on_volumes() > 0
        assert not prints_its_output(describe)
        assert prints_its_output(flush)
        wait_for(lambda: prints_its_output(describe), lambda: run_shell(tmp_path, describe.line))
        wait_for(lambda: bytes_on_volumes() == 0, bytes_on_volumes)
        assert prints_its_output(consume)
