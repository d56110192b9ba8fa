"""The topic guide's compacted table loses its old values and keeps its tombstone, in real time."""

import pytest
from tests.harness import search
from tests.harness.manual.pages import commands, run_shell
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import wait_for

pytestmark = [
    pytest.mark.deep,
    pytest.mark.skipif(not search.FULL, reason="not in the slice; it needs real time"),
]


def test_only_the_last_record_of_each_key_remains(tmp_path):
    *writes, read = (command for command in commands("docs/guides/topics.md") if " prices" in command.line)
    with DevCluster(tmp_path / ".strandline"):
        for command in writes:
            result = run_shell(tmp_path, command.line)
            assert command.matches(result.stderr + result.stdout), result
        wait_for(
            lambda: read.matches(run_shell(tmp_path, read.line).stdout),
            lambda: run_shell(tmp_path, read.line),
            2,
        )
