"""Logins of Apache Kafka's Java clients by SASL_PLAINTEXT and SASL_SSL, and their re-authentication (KIP-368)."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.foreign.sasl_cluster import MODULES, PASSWORD, PROTOCOLS, SaslCluster
from tests.harness.kafka_tools import (
    TOOLS,
    TOPICS,
)
from tests.harness.security.tokens import AUDIENCE, NAME, token

pytestmark = pytest.mark.foreign


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SaslCluster]:
    with SaslCluster(tmp_path_factory.mktemp("sasl")) as cluster:
        yield cluster


@pytest.fixture
def short_sessions(tmp_path: Path) -> Iterator[SaslCluster]:
    with SaslCluster(tmp_path, connections_max_reauth_ms="3000") as cluster:
        yield cluster


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("mechanism", MODULES)
def test_right_and_wrong_passwords(guarded: SaslCluster, protocol: str, mechanism: str) -> None:
    topic = f"{protocol}-{mechanism}"
    config = guarded.properties(protocol, mechanism, PASSWORD)
    guarded.java(protocol, TOPICS, "--command-config", config, "--create", "--topic", topic)
    listed = guarded.java(protocol, TOPICS, "--command-config", config, "--list")
    assert topic in listed.split()
    config = guarded.properties(protocol, mechanism, "wrong-geheim")
    said = guarded.java(protocol, TOPICS, "--command-config", config, "--list", ok=False)
    neutral = f"due to invalid credentials with SASL mechanism {mechanism}"
    assert ("Invalid username or password" if mechanism == "PLAIN" else neutral) in said
    assert "geheim" not in guarded.log()


def test_a_service_account_logs_in_with_the_file_that_its_pod_has(
    guarded: SaslCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = guarded.directory / "token"
    monkeypatch.setenv(
        "JAVA_TOOL_OPTIONS", f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={file.as_uri()}"
    )
    package = "org.apache.kafka.common.security.oauthbearer"
    config = Path(guarded.properties("SASL_SSL", "PLAIN", "")).read_text().splitlines()
    config = [line for line in config if not line.startswith("sasl.")]
    config += [
        "sasl.mechanism=OAUTHBEARER",
        f"sasl.jaas.config={package}.OAuthBearerLoginModule required;",
        f"sasl.login.callback.handler.class={package}.OAuthBearerLoginCallbackHandler",
        f"sasl.oauthbearer.token.endpoint.url={file.as_uri()}",
    ]
    path = guarded.directory / "token.properties"
    path.write_text("\n".join(config))
    now = int(time.time())
    times = {"exp": now + 600, "nbf": now - 5, "iat": now - 5}
    file.write_text(token(**times))
    command = (TOPICS, "--command-config", str(path), "--list")
    guarded.java("SASL_SSL", *command)
    assert f"is User:{NAME} by OAUTHBEARER" in guarded.log()
    file.write_text(token(**times, aud="https://kubernetes.default.svc"))
    assert f"whose audience is '{AUDIENCE}'" in guarded.java("SASL_SSL", *command, ok=False)


def test_clients_authenticate_again_before_their_session_ends(short_sessions: SaslCluster) -> None:
    config = short_sessions.properties("SASL_SSL", "SCRAM-SHA-512", PASSWORD)
    short_sessions.java("SASL_SSL", TOPICS, "--command-config", config, "--create", "--topic", "again")
    before = len(short_sessions.log())
    said = short_sessions.java(
        "SASL_SSL",
        f"{TOOLS}.ProducerPerformance",
        *("--topic", "again", "--num-records", "4000", "--record-size", "100", "--throughput", "400"),
        *("--command-config", config),
    )
    assert "4000 records sent" in said
    log = short_sessions.log()[before:]
    logins = re.findall(r"<Connection (\d+) .* is User:alice by SCRAM-SHA-512", log)
    assert len(logins) >= len(set(logins)) + 2, "the same connections again"
