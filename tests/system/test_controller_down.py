"""Commands while Metadata names a controller that is down, as it does when the Kubernetes API is unavailable too."""

import os
import signal

import pytest
from tests.harness.cli.commands import invoke, strandline
from tests.real.dev_cluster import DevCluster

from strandline_cli.client.admin import groups
from strandline_cli.commands import topics


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """Yield the address of broker 1. Broker 0 is dead, and the supervisor that would report that is suspended."""
    with DevCluster(tmp_path_factory.mktemp("cluster"), brokers=2) as cluster:
        strandline("topics", "create", "orders", "--server", cluster.bootstrap)
        address = cluster.bootstrap.split(",")[1]
        strandline("produce", "orders", "--server", address, stdin="record\n")
        os.kill(cluster.supervisor_pid, signal.SIGSTOP)
        try:
            cluster.signal_broker(signal.SIGKILL, 0)
            yield address
            # A graceful shutdown would wait 20 s to hand over leaderships to the dead broker.
            cluster.signal_broker(signal.SIGKILL, 1)
        finally:
            os.kill(cluster.supervisor_pid, signal.SIGCONT)


def test_topics_are_listed(server, monkeypatch):
    monkeypatch.setattr(topics, "_COUNT_TIMEOUT_S", 1.0)
    assert strandline("topics", "-o", "name", "--server", server) == "topic/orders\n"
    result = invoke("topics", "--server", server)
    assert (result.stdout.split()[-1], "records are not counted" in result.stderr) == ("-", True)


@pytest.mark.parametrize("command", ["groups", "groups describe"])
def test_a_list_of_groups_warns_that_it_is_incomplete(server, command, monkeypatch):
    monkeypatch.setattr(groups, "TIMEOUT_S", 3.0)
    result = invoke(*command.split(), "--server", server)
    assert (result.exit_code, "some groups may be missing" in result.stderr) == (0, True), result.output
