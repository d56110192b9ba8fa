"""The share group guide's commands return rejected jobs to their queue."""

from __future__ import annotations

import json

import pytest
from confluent_kafka import AcknowledgeType, ShareConsumer
from tests.harness import search
from tests.harness.dev_cluster import DevCluster
from tests.harness.pages import commands, run
from tests.harness.waiting import wait_for

pytestmark = [
    pytest.mark.deep,
    pytest.mark.skipif(not search.FULL, reason="not in the slice; it needs real time"),
]

PAGE = "docs/guides/share-groups.md"


def reject_one_job(bootstrap: str) -> None:
    settings = {
        "bootstrap.servers": bootstrap,
        "group.id": "mailers",
        "share.acknowledgement.mode": "explicit",
    }
    with ShareConsumer(settings) as worker:
        worker.subscribe(["emails"])
        (job,) = wait_for(lambda: list(worker.poll(1.0)))
        worker.acknowledge(job, AcknowledgeType.REJECT)
        worker.commit_sync()


def test_each_failed_job_is_queued_again_once(tmp_path):
    *setup, read_letters, requeue, _describe = commands(PAGE)

    def output(line: str) -> str:
        result = run(tmp_path, line)
        assert result.returncode == 0, result.stderr
        return result.stderr + result.stdout

    options = ("--config", "group.initial.rebalance.delay.ms=0")
    with DevCluster(tmp_path / ".strandline", options=options, internal_partitions=1) as cluster:
        for command in setup:
            assert command.matches(output(command.line)), command
        reject_one_job(cluster.bootstrap)
        wait_for(lambda: read_letters.matches(output(read_letters.line)))
        assert requeue.matches(output(requeue.line))
        assert output(requeue.line) == "0 jobs written to emails\n"
        original, again = map(json.loads, output("strandline consume emails --json").splitlines())

    assert (again["value"], again["headers"]) == (original["value"], [])
    assert again["timestamp"] > original["timestamp"]
