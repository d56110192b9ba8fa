"""Our own tests of clients: kcat (a shell script each), kafkajs (Node's test runner), Sarama and kafka-go (`go test`).

They run against one cluster with a plaintext, a TLS and two SASL listeners. Environment variables hold its addresses and
files.
"""

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tests.conformance.plugins.strandline_dev import Broker, make_certificates, reserve_port
from tests.conformance.reports import PASSED, Outcome, read_junit
from tests.conformance.sources import SourceMissingError, node_environment
from tests.conformance.suites import Suite

_CLIENTS: Final = Path(__file__).resolve().parent / "clients"
GO_MODULE: Final = _CLIENTS / "go"
_USER, _PASSWORD = "alice", "alice-secret"
_SCRIPT_TIMEOUT_S: Final = 300.0


def run(suite: Suite, directory: Path) -> Mapping[str, Outcome]:
    """Run all scripts of a suite. Raises SourceMissingError when the client is not on this machine."""
    runner = {"kcat": _run_kcat, "kafkajs": _run_kafkajs, "go": _run_go}[suite.kind]
    return runner(suite, directory)


def _run_kcat(_suite: Suite, directory: Path) -> Mapping[str, Outcome]:
    if shutil.which("kcat") is None:
        raise SourceMissingError("needs kcat")
    outcomes = {}
    with _cluster(directory) as environment, (directory / "output.txt").open("w") as output:
        for script in sorted((_CLIENTS / "kcat").glob("[a-z]*.sh")):
            if script.name == "lib.sh":
                continue
            started = time.monotonic()
            command = ["bash", "-eu", "-o", "pipefail", str(script)]
            try:
                # fmt: off
                done = subprocess.run(command, env=environment, cwd=directory, capture_output=True, text=True,
                                      errors="replace", timeout=_SCRIPT_TIMEOUT_S, check=False)
                # fmt: on
                said, code = done.stdout + done.stderr, done.returncode
            except subprocess.TimeoutExpired as slow:
                said, code = f"{slow}", -1
            output.write(f"== {script.name}: {code}\n{said}\n")
            last = (said.strip().splitlines() or [""])[-1]
            name = f"kcat::{script.stem}"
            status, message = (PASSED, "") if code == 0 else ("failed", last)
            outcomes[name] = Outcome(name, status, time.monotonic() - started, message)
    return outcomes


def _run_kafkajs(suite: Suite, directory: Path) -> Mapping[str, Outcome]:
    modules = node_environment(suite)
    report = directory / "report.xml"
    files = sorted(str(path) for path in (_CLIENTS / "kafkajs").glob("*.test.mjs"))
    # fmt: off
    command = ["node", "--test", "--test-concurrency=1", "--test-reporter=junit",
               f"--test-reporter-destination={report}", *files]
    # fmt: on
    with _cluster(directory) as environment, (directory / "output.txt").open("w") as output:
        environment = {**environment, "CONFORMANCE_NODE": str(modules), "KAFKAJS_NO_PARTITIONER_WARNING": "1"}
        try:
            subprocess.run(
                command, env=environment, stdout=output, stderr=output, timeout=suite.timeout_s, check=False
            )
        except subprocess.TimeoutExpired:
            output.write(f"\nstopped after {suite.timeout_s:.0f} s\n")
    found = read_junit(report)
    return {f"kafkajs::{o.test.rpartition('::')[2]}": o for o in found.values()}


def _run_go(suite: Suite, directory: Path) -> Mapping[str, Outcome]:
    if shutil.which("go") is None:
        raise SourceMissingError("needs go")
    command = ["go", "test", "-json", "-count=1", f"-timeout={_SCRIPT_TIMEOUT_S}s", f"./{suite.name}"]
    with _cluster(directory) as environment:
        done = subprocess.run(
            command, env=environment, cwd=GO_MODULE, capture_output=True, text=True, check=False
        )
    events = [json.loads(line) for line in done.stdout.splitlines() if line.startswith("{")]
    (directory / "output.txt").write_text(done.stderr + "".join(event.get("Output", "") for event in events))
    outcomes = {}
    for event in events:
        if "Test" in event and event["Action"] in ("pass", "fail"):
            name = f"{suite.name}::{event['Test']}"
            outcomes[name] = Outcome(
                name, PASSED if event["Action"] == "pass" else "failed", event["Elapsed"]
            )
    return outcomes


@contextmanager
def _cluster(directory: Path) -> Iterator[dict[str, str]]:
    certificates = directory / "certificates"
    certificates.mkdir()
    make_certificates(str(certificates))
    ports = {name: reserve_port() for name in ("SSL", "SASL_PLAINTEXT", "SASL_SSL")}
    os.environ.setdefault("CONFORMANCE_PROGRAM", str(Path(sys.executable).with_name("strandline")))
    broker = Broker(
        directory=directory,
        listeners=ports,
        settings={
            "ssl_certificate_file": str(certificates / "server.crt"),
            "ssl_key_file": str(certificates / "server.key"),
            "sasl_enabled_mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
        },
        users={_USER: _PASSWORD},
    )
    try:
        yield {
            **os.environ,
            "BOOTSTRAP": broker.bootstrap,
            **{f"BOOTSTRAP_{name}": f"127.0.0.1:{port}" for name, port in ports.items()},
            "CA_FILE": str(certificates / "ca-cert"),
            "SASL_USER": _USER,
            "SASL_PASSWORD": _PASSWORD,
        }
    finally:
        broker.stop()
