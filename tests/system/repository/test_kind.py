"""The checks of `make kind` and `make kind-down`, with shell scripts in place of docker, kind, kubectl and helm."""

import json
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from e2e.kind.cluster import kind_config
from e2e.kind.ports import HostPorts

ROOT = Path(__file__).resolve().parents[3]
DOCKER = """\
case "$*" in
  "ps --quiet") [ -z "$STOPPED" ] || { echo "Cannot connect to the Docker daemon" >&2; exit 1; } ;;
  "ps --all"*) [ -z "$BINDINGS" ] || echo strandline-control-plane ;;
  *PortBindings*) echo "$BINDINGS" ;;
  *State*) echo '{"Running": true}' ;;
  "image inspect"*) exit 1 ;;
esac
"""
KIND = 'echo "$* KUBECONFIG=$KUBECONFIG context=$HELM_KUBECONTEXT" >> "${0%/*}/calls"\n'


@pytest.fixture
def tools(tmp_path):
    for name, script in {"docker": DOCKER, "kind": KIND, "kubectl": "", "helm": ""}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}")
        (tmp_path / name).chmod(0o755)
    return tmp_path


@pytest.fixture
def busy_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()[1]


def run(tools, *arguments, **variables):
    """Run a copy of the package, so that a real cluster's kubeconfig file is safe. -S hides all installed packages."""
    checkout = tools / "checkout"
    for source in (ROOT / "e2e" / "__init__.py", *(ROOT / "e2e" / "kind").glob("*.py")):
        copy = checkout / source.relative_to(ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_bytes(source.read_bytes())
    command = [sys.executable, "-S", "-m", "e2e.kind", *map(str, arguments)]
    environment = {"PATH": str(tools), **variables}
    return subprocess.run(command, cwd=checkout, env=environment, capture_output=True, text=True, check=False)


def bindings(port):
    mappings = HostPorts(port, 5).by_node_port().items()
    return json.dumps({f"{node_port}/tcp": [{"HostPort": str(host)}] for node_port, host in mappings})


def test_all_missing_programs_are_named_with_a_hint(tools):
    (tools / "kind").unlink()
    (tools / "helm").unlink()
    done = run(tools, "check")
    assert done.returncode == 1
    assert [line.split(":")[0].strip() for line in done.stderr.splitlines()[1:]] == ["kind", "helm"]
    assert "https://kind.sigs.k8s.io" in done.stderr


def test_a_stopped_docker_is_reported(tools):
    done = run(tools, "check", STOPPED="yes")
    assert done.returncode == 1
    assert "start Docker" in done.stderr


def test_a_busy_port_is_reported(tools, busy_port):
    done = run(tools, "check", "--port", busy_port)
    assert done.returncode == 1
    assert f"are in use: {busy_port}" in done.stderr
    assert "PORT=" in done.stderr


@pytest.mark.parametrize("port", [0, 80, 65000])
def test_ports_out_of_range_are_rejected(tools, port):
    assert "PORT must be between" in run(tools, "check", "--port", port).stderr


def test_a_running_cluster_keeps_its_ports(tools, busy_port):
    assert run(tools, "check", BINDINGS=bindings(busy_port)).returncode == 0
    done = run(tools, "check", "--port", 19092, BINDINGS=bindings(busy_port))
    assert done.returncode == 1
    assert f"uses PORT={busy_port}" in done.stderr


@pytest.mark.parametrize("command", ["check", "down"])
def test_a_cluster_that_the_user_created_is_left_alone(tools, command):
    done = run(tools, command, BINDINGS='{"6443/tcp": [{"HostPort": "40000"}]}')
    assert done.returncode == 1
    assert "left alone" in done.stderr
    assert not (tools / "calls").exists()


def test_deleting_does_not_use_the_kubeconfig_of_the_user(tools):
    done = run(
        tools,
        "down",
        BINDINGS=bindings(9092),
        KUBECONFIG="/home/user/production",
        HELM_KUBECONTEXT="production",
    )
    assert "with all its records" in done.stdout
    own = tools / "checkout" / ".cache" / "kind" / "strandline.kubeconfig"
    assert (tools / "calls").read_text() == f"delete cluster --name strandline KUBECONFIG={own} context=\n"


def test_every_node_has_a_pinned_image_of_the_documented_version(monkeypatch):
    monkeypatch.delenv("NODE_IMAGE", raising=False)
    (image,) = {node["image"] for node in kind_config(HostPorts(9092, 5), workers=2)["nodes"]}
    version, minor = re.fullmatch(r"kindest/node:v((1\.\d+)\.\d+)@sha256:[0-9a-f]{64}", image).groups()
    assert f"Kubernetes {version}" in (ROOT / "docs/guides/local.md").read_text()
    assert f"Kubernetes {minor}" in (ROOT / "docs/guides/platforms.md").read_text()


def test_a_variable_replaces_the_image_of_the_nodes(monkeypatch):
    monkeypatch.setenv("NODE_IMAGE", "own:1")
    assert [node["image"] for node in kind_config(HostPorts(9092, 5), workers=1)["nodes"]] == ["own:1"] * 2


def test_every_port_is_bound_to_the_loopback_address():
    config = kind_config(HostPorts(9092, 5), workers=0)
    (node,) = config["nodes"]
    addresses = {mapping["listenAddress"] for mapping in node["extraPortMappings"]}
    assert addresses | {config["networking"]["apiServerAddress"]} == {"127.0.0.1"}
