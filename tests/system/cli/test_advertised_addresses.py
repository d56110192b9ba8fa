"""Commands against a cluster that advertises an unreachable address, as it does behind `kubectl port-forward`."""

import socket

import pytest
from tests.harness.cli.commands import invoke
from tests.real.dev_cluster import DevCluster

from strandline_cli.client.advertised import require_reachable


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    """Yield the port of a broker that listens on 127.0.0.1 and advertises 127.0.0.2."""
    with DevCluster(tmp_path_factory.mktemp("cluster"), options=("--advertise", "127.0.0.2")) as cluster:
        yield int(cluster.bootstrap.rpartition(":")[2])


@pytest.mark.parametrize(
    "command", ["consume a", "consume a --follow", "consume a --group g", "produce a", "brokers", "groups"]
)
def test_a_command_names_the_advertised_address(port, command):
    result = invoke(*command.split(), "--server", f"127.0.0.1:{port}", stdin="record\n")
    assert result.exit_code == 1
    assert f"127.0.0.1:{port} responds; broker 0 advertises 127.0.0.2:{port}" in result.output
    assert "port-forward" in result.output


@pytest.mark.parametrize("options", [(), ("-o", "json")])
def test_listing_topics_needs_only_the_bootstrap_address(port, options):
    result = invoke("topics", *options, "--server", f"127.0.0.1:{port}")
    assert result.exit_code == 0, result.output


def test_one_reachable_broker_is_enough(port):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        brokers = {0: closed.getsockname()}
        with pytest.raises(Exception, match=r"broker 0 advertises .*: Connection refused"):
            require_reachable(f"localhost:{port}", brokers)
        require_reachable(f"localhost:{port}", brokers | {1: ("127.0.0.1", port)})
