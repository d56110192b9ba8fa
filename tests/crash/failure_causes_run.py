"""Failures reach the status, and false alarms do not: `python -m tests.crash.failure_causes_run`.

Two clusters of real processes with TLS and SASL run side by side. On the first, the causes that are the cluster's are
provoked, or injected by `failure_injection`. Each must show within a minute and clear afterwards. On the second, strangers,
faulty clients and rolling restarts must raise no problem that makes `Ready` False.
"""

import contextlib
import json
import os
import shutil
import signal
import sqlite3
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

from confluent_kafka import Consumer, Producer
from tests.crash import failure_injection
from tests.crash.cluster_state import wait_until_well
from tests.crash.failure_clients import HOST, connect, log_in, lookup, repeating, request, send
from tests.harness.security.support import entry
from tests.harness.security.tokens import AUDIENCE, ISSUER, KEY_SET
from tests.real.dev_cluster import DevCluster
from tests.real.ports import reserve_ports

from strandline_broker.api.error_causes import ERROR_CAUSES, Blame
from strandline_broker.net.close_causes import CLOSE_CAUSES, Stage
from strandline_broker.net.metrics import CloseReason
from strandline_cluster.model import CLUSTER
from strandline_cluster.reports.reasons import Reason
from strandline_operator.kubernetes.authority import Authority, alternative_name, create_authority
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

DEADLINE_S = 60
QUIET_S = 120
MAX_PER_ADDRESS = 30
CAUSES_SHOWN = 5
"""The status shows this many causes for one reason, so a round has no more."""


class Site:
    """A cluster with the listener SECURE, which has TLS and SASL, and the files that it needs."""

    def __init__(self, folder: Path, brokers: int, host: str, *options: str) -> None:
        folder.mkdir()
        self.folder, self.ca = folder, folder / "ca.crt"
        self.secure_port = reserve_ports(brokers)
        now = datetime.now(UTC)
        files = create_authority(now)
        self._authority = Authority.load(files, now)
        self.ca.write_bytes(files["ca.crt"])
        self.certify(host)
        (folder / "users.json").write_text(json.dumps({"users": {"alice": entry("right")}}))
        options += ("--listener", f"SECURE://{HOST}:{self.secure_port}")
        options += configs(
            "listener_security_protocol_map=SECURE:SASL_SSL",
            f"ssl_certificate_file={folder / 'tls.crt'}",
            f"ssl_key_file={folder / 'tls.key'}",
            f"sasl_users_file={folder / 'users.json'}",
        )
        self.cluster = DevCluster(folder / "data", brokers=brokers, options=options, internal_partitions=None)
        self.store = folder / "data" / "cluster.db"

    @property
    def plain_port(self) -> int:
        """The first broker's port without TLS and SASL."""
        return int(self.cluster.bootstrap.split(",")[0].rpartition(":")[2])

    def certify(self, host: str) -> None:
        """Write a certificate for a host."""
        files = self._authority.issue([alternative_name(host)], datetime.now(UTC), timedelta(days=365))
        for name in ("tls.key", "tls.crt"):
            (self.folder / name).write_bytes(files[name])

    def status(self) -> tuple[str, list[dict[str, str]]]:
        """Return the status of the Cluster's `Ready` condition, and its problems."""
        with contextlib.closing(sqlite3.connect(f"file:{self.store}?mode=ro", uri=True, timeout=10)) as store:
            (body,) = store.execute("SELECT body FROM objects WHERE kind=?", (CLUSTER,)).fetchone()
        status = json.loads(body)["status"]
        (ready,) = (condition for condition in status["conditions"] if condition["type"] == "Ready")
        return ready["status"], status.get("problems", [])


def report(line: str) -> None:
    """Print one line of the result."""
    print(line, flush=True)  # noqa: T201 - the report


def configs(*settings: str) -> tuple[str, ...]:
    """Return the options that set these broker settings."""
    return tuple(word for setting in settings for word in ("--config", setting))


class Case(NamedTuple):
    """One cause. The problem `reason` must contain `text`."""

    name: str
    reason: Reason
    text: str
    attempt: Callable[[], object] = lambda: None
    switch: str = ""
    """The file that injects the cause, or empty if the cause is real."""


def error_cases(site: Site) -> list[Case]:
    """Return a case for each error that counts without a partition."""
    cases = []
    for code, cause in ERROR_CAUSES.items():
        if cause.elsewhere is not Blame.CLIENT and code not in _CONTROLLER_CODES:
            reason = Reason.REQUESTS_FAILING if cause.elsewhere is Blame.CLUSTER else Reason.ERRORS_RETURNED
            attempt = partial(send, site.plain_port, lookup(code.name))
            cases.append(
                Case(code.name, reason, f"ListOffsets requests fail with {code.name}", attempt, code.name)
            )
    return cases


_CONTROLLER_CODES = frozenset(
    code for code, cause in ERROR_CAUSES.items() if cause is ERROR_CAUSES[ErrorCode.STALE_BROKER_EPOCH]
) - {ErrorCode.STALE_BROKER_EPOCH}
"""These codes share their entry with STALE_BROKER_EPOCH, which stands for them."""


def connection_cases(site: Site, other_ca: Path) -> dict[CloseReason, Case]:
    """Return a case for each close reason that counts."""
    plain, secure, ca = site.plain_port, site.secure_port, site.ca
    versions = partial(request, ApiKey.API_VERSIONS, 0, {})
    attempts: dict[CloseReason, Callable[[], object]] = {
        CloseReason.PLAIN_ON_TLS: partial(send, secure, versions()),
        CloseReason.TLS_FAILED: partial(send, secure, ca=other_ca),
        CloseReason.TLS_TIMEOUT: partial(send, secure, b"\x16"),
        CloseReason.UNAUTHENTICATED: partial(send, secure, lookup("t"), ca=ca),
        CloseReason.AUTHENTICATION_FAILED: partial(log_in, secure, ca, "wrong"),
        CloseReason.AUTHENTICATION_TIMEOUT: partial(send, secure, versions(), ca=ca, lingers=True),
        CloseReason.TLS_ON_PLAIN: partial(send, plain, ca=ca),
        CloseReason.ADDRESS_LIMIT: partial(send, secure, ca=ca, source="127.0.0.2"),
        CloseReason.CONNECTION_LIMIT: partial(send, secure, ca=ca),
        CloseReason.HANDLER_ERROR: partial(send, plain, lookup(failure_injection.CRASH)),
    }
    switches = {CloseReason.HANDLER_ERROR: failure_injection.CRASH}
    for reason in (CloseReason.INTERNAL_ERROR, CloseReason.SEND_FAILED, CloseReason.LOGIN_LIMIT):
        attempts[reason] = partial(send, secure, versions(reason.name), ca=ca)
        switches[reason] = reason.name
    assert attempts.keys() == {
        reason for reason, cause in CLOSE_CAUSES.items() if cause.stage is not Stage.NONE
    }
    return {
        reason: Case(
            reason.name,
            Reason.CONNECTIONS_FAILING,
            CLOSE_CAUSES[reason].cause,
            attempt,
            switches.get(reason, ""),
        )
        for reason, attempt in attempts.items()
    }


def run_round(site: Site, switches: Path, cases: Sequence[Case], repair: Callable[[], object]) -> None:
    """Check that the causes show side by side, and that they clear once they are removed."""
    for case in cases:
        if case.switch:
            (switches / case.switch).touch()
    began, waiting = time.monotonic(), list(cases)
    with repeating(case.attempt for case in cases):
        while waiting:
            time.sleep(1)
            ready, problems = site.status()
            elapsed_s = time.monotonic() - began
            for case in list(waiting):
                if any(row["reason"] == case.reason and case.text in row["message"] for row in problems):
                    waiting.remove(case)
                    report(
                        f"{case.name}: {'injected' if case.switch else 'real'}, {case.reason} after {elapsed_s:.0f} s"
                    )
            assert elapsed_s < DEADLINE_S, f"not shown: {[case.name for case in waiting]}: {problems}"
        assert ready == str(not any(case.reason.effect.is_unready for case in cases)), (ready, problems)
    for case in cases:
        if case.switch:
            (switches / case.switch).unlink()
    repair()
    began = time.monotonic()
    while (status := site.status()) != ("True", []):
        assert time.monotonic() - began < DEADLINE_S, f"not cleared: {status}"
        time.sleep(1)
    report(f"cleared after {time.monotonic() - began:.0f} s")


def check_causes(site: Site, switches: Path, other_ca: Path) -> None:
    """Go through all causes, starting with the two that the cluster has from its start."""
    errors, closes = error_cases(site), connection_cases(site, other_ca)
    # These two need the plain listener without other clients, and all connections.
    alone = [closes.pop(CloseReason.TLS_ON_PLAIN), closes.pop(CloseReason.CONNECTION_LIMIT)]
    address_limit = closes.pop(CloseReason.ADDRESS_LIMIT)
    connections = [*closes.values(), address_limit]

    def take(cases: list[Case]) -> list[Case]:
        taken, cases[:] = cases[:CAUSES_SHOWN], cases[CAUSES_SHOWN:]
        return taken

    def repair_files() -> None:
        site.certify(HOST)
        (site.folder / "keys.json").write_text(json.dumps(KEY_SET))

    from_start = [
        Case("issuer without keys", Reason.AUTHENTICATION_UNAVAILABLE, "keys cannot be loaded"),
        Case("certificate for another name", Reason.CERTIFICATE_NAME_MISMATCH, f"advertised host {HOST}"),
    ]
    run_round(site, switches, [*from_start, *take(errors), *take(connections)], repair_files)
    run_round(site, switches, [*take(errors), *take(connections)], lambda: None)
    with contextlib.ExitStack() as held:
        for _ in range(MAX_PER_ADDRESS):
            held.enter_context(connect(site.plain_port, source="127.0.0.2"))
        run_round(site, switches, [*errors, *connections], held.close)
    run_round(site, switches, alone[:1], lambda: None)
    with contextlib.ExitStack() as held:
        for number in range(2 * MAX_PER_ADDRESS):
            held.enter_context(connect(site.plain_port, source=f"127.0.0.{2 + number % 2}"))
        run_round(site, switches, alone[1:], held.close)


@contextlib.contextmanager
def application(site: Site) -> Iterator[list[Any]]:
    """Run a producer and a consumer group on the listener SECURE, and yield the list of received records."""
    settings: dict[str, Any] = {
        "bootstrap.servers": f"{HOST}:{site.secure_port}",
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": str(site.ca),
        "sasl.mechanism": "PLAIN",
        "sasl.username": "alice",
        "sasl.password": "right",
        "log_level": 0,
    }
    producer, received = Producer(settings), []
    group = {"group.id": "g", "auto.commit.interval.ms": 500, "allow.auto.create.topics": True}
    with contextlib.closing(Consumer(settings | group)) as consumer:
        consumer.subscribe(["t"])

        def work() -> None:
            producer.produce("t", b"value")
            received.extend(message for message in consumer.consume(100, 0.1) if not message.error())

        with repeating([work]):
            yield received
    producer.flush(10)


def watch(site: Site, seconds: float, accept: Callable[[str, list[dict[str, str]]], bool]) -> set[str]:
    """Assert that every status is accepted, and return the reasons of the problems that appeared."""
    reasons, end = set(), time.monotonic() + seconds
    while time.monotonic() < end:
        ready, problems = site.status()
        assert accept(ready, problems), (ready, problems)
        reasons |= {row["reason"] for row in problems}
        time.sleep(1)
    return reasons


def check_false_alarms(site: Site) -> None:
    """Run a healthy cluster, then add faulty clients, and then restart its brokers in turn."""
    plain, secure = site.plain_port, site.secure_port
    scans = [partial(send, plain), partial(send, secure)]
    faulty = [
        partial(log_in, secure, site.ca, "wrong"),
        partial(send, secure, b"GET / HTTP/1.1\r\n\r\n"),
        partial(send, plain, b"\0\0\0\1x"),
        partial(send, plain, lookup("unknown")),
    ]

    def has_only_failed_connections(_: str, problems: list[dict[str, str]]) -> bool:
        # A broker that is stopped by hand makes `Ready` False by itself.
        return all(row["reason"] == Reason.CONNECTIONS_FAILING for row in problems)

    assert not wait_until_well(site.store, 3, DEADLINE_S)
    with application(site) as received, repeating(scans):
        watch(site, DEADLINE_S, lambda _, problems: not problems)
        report("a new cluster with an application and a port scan: no problem")
        with repeating(faulty):
            reasons = watch(site, QUIET_S, lambda ready, _: ready == "True")
            report(f"wrong passwords and bad requests: Ready, with the warnings {sorted(reasons)}")
        end, restarts = time.monotonic() + QUIET_S, 0
        while time.monotonic() < end:
            broker = restarts % 3
            site.cluster.wait_for_broker(
                broker, other_than=site.cluster.signal_broker(signal.SIGTERM, broker)
            )
            watch(site, 10, has_only_failed_connections)
            assert not wait_until_well(site.store, 3, DEADLINE_S)
            restarts += 1
        count = len(received)
        watch(site, 20, lambda _, problems: not problems)
        assert len(received) > count > 0
        report(f"{restarts} restarts, each of which moves coordinators: no problem")


def main() -> None:
    """Run both clusters. Raises AssertionError."""
    with (
        tempfile.TemporaryDirectory(prefix="strandline-failure-causes-") as name,
        contextlib.ExitStack() as stack,
    ):
        folder = Path(name)
        (switches := folder / "switches").mkdir()
        shutil.copy(failure_injection.__file__, switches / "sitecustomize.py")
        options = configs(
            "sasl_enabled_mechanisms=PLAIN,OAUTHBEARER",
            f"sasl_oauthbearer_expected_audience={AUDIENCE}",
            f"sasl_oauthbearer_expected_issuer={ISSUER}",
            f"sasl_oauthbearer_jwks_endpoint_url={(folder / 'failing' / 'keys.json').as_uri()}",
            "sasl_authentication_timeout_ms=2000",
            "tls_handshake_timeout_ms=2000",
            f"max_connections_per_ip={MAX_PER_ADDRESS}",
            f"max_connections={2 * MAX_PER_ADDRESS}",
        )
        failing = Site(folder / "failing", 1, "kafka.invalid", *options)
        healthy = Site(folder / "healthy", 3, HOST, *configs("sasl_enabled_mechanisms=PLAIN"))
        with patch.dict(os.environ, PYTHONPATH=str(switches)):
            stack.enter_context(failing.cluster)
        with ThreadPoolExecutor(1) as pool:
            causes = pool.submit(check_causes, failing, switches, healthy.ca)
            try:
                with healthy.cluster:
                    check_false_alarms(healthy)
            finally:
                causes.result()


if __name__ == "__main__":
    main()
