"""The share group guide's commands return rejected jobs to their queue."""

from __future__ import annotations

import json
import shutil

import pytest
from confluent_kafka import AcknowledgeType, ShareConsumer
from tests.harness import search
from tests.harness.dev_cluster import DevCluster
from tests.harness.pages import code_blocks, commands, run
from tests.harness.waiting import wait_for

pytestmark = [
    pytest.mark.deep,
    pytest.mark.skipif(not search.FULL, reason="not in the slice; it needs real time"),
]

PAGE = "docs/guides/share-groups.md"
OLD_BINARY_LETTER = '{"valueBase64": "/w==", "timestamp": 1000}'
LETTER_WITH_ONLY_HEADERS = '{"value": null, "headers": {"__dlq.errors.offset": "7"}}'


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


@pytest.mark.skipif(shutil.which("jq") is None, reason="the guide's commands need jq")
def test_each_failed_job_is_queued_again_once(tmp_path):
    *setup, read_letters, _describe = commands(PAGE)
    (requeue,) = code_blocks(PAGE, "sh")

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
        assert output(requeue) == "1 record written to emails\n"

        for letter in (OLD_BINARY_LETTER, LETTER_WITH_ONLY_HEADERS):
            output(f"echo '{letter}' | strandline produce dlq.mailers --json")
        assert output(requeue) == "1 record written to emails\n"
        original, text, binary = map(json.loads, output("strandline consume emails --json").splitlines())

    assert (text["value"], text["headers"]) == (original["value"], [])
    assert binary["valueBase64"] == "/w=="
    assert binary["timestamp"] > original["timestamp"]
