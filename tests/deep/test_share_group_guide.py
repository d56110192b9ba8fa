"""The share group guide's commands spread jobs over the workers, and return rejected jobs to their queue."""

import contextlib
import json
import subprocess
import sys
import textwrap

import pytest
from confluent_kafka import AcknowledgeType, ShareConsumer
from tests.harness import search
from tests.harness.manual.pages import code_blocks, commands, run_shell
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import wait_for

pytestmark = [
    pytest.mark.deep,
    pytest.mark.skipif(not search.FULL, reason="not in the slice; it needs real time"),
]

PAGE = "docs/guides/share-groups.md"
SEND_EMAIL = r"""
import os

def send_email(address):
    time.sleep(0.05)
    os.write(1, address + b"\n")
"""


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
    *setup, read_letters, requeue, _reset, _describe = commands(PAGE)

    def output(line: str) -> str:
        result = run_shell(tmp_path, line)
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


def test_a_thousand_jobs_run_once_each(tmp_path):
    """One worker would need 50 s for all jobs, which is longer than their locks last."""
    produce, *_ = commands(PAGE)
    (listing,) = code_blocks(PAGE, "python")
    sent = tmp_path / "sent"

    def lag() -> int | None:
        return json.loads(run_shell(tmp_path, "strandline groups list mailers -o json").stdout)["lag"]

    with (
        DevCluster(tmp_path / ".strandline", internal_partitions=1) as cluster,
        contextlib.ExitStack() as stack,
    ):
        assert run_shell(tmp_path, produce.line.replace("echo ann@example.org", "seq 1000")).returncode == 0
        program = SEND_EMAIL + textwrap.dedent(listing).replace("localhost:9092", cluster.bootstrap)
        output = stack.enter_context(sent.open("a"))
        for _ in range(5):
            worker = stack.enter_context(subprocess.Popen([sys.executable, "-c", program], stdout=output))
            stack.callback(worker.kill)
        wait_for(lambda: len(sent.read_text().split()) >= 1000 and lag() == 0)

    assert sorted(map(int, sent.read_text().split())) == list(range(1, 1001))
