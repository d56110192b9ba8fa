"""Authentication and re-authentication (KIP-368) of Apache Kafka's Java clients over SASL_PLAINTEXT and SASL_SSL."""

import re
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.foreign.cluster import Cluster
from tests.foreign.sasl_cluster import MODULES, PASSWORD, PROTOCOLS, SaslCluster
from tests.harness.security.tokens import AUDIENCE, NAME, token
from tests.real.kafka.kafka_tools import (
    PRODUCER,
    TOPICS,
    tool_command,
)
from tests.real.waiting import wait_for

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
    guarded.java("SASL_SSL", *command, own_jvm=True)  # a JVM reads JAVA_TOOL_OPTIONS when it starts
    wait_for(lambda: f"is User:{NAME} by OAUTHBEARER" in guarded.log(), guarded.tail)
    file.write_text(token(**times, aud="https://kubernetes.default.svc"))
    assert f"whose audience is '{AUDIENCE}'" in guarded.java("SASL_SSL", *command, ok=False, own_jvm=True)


def test_clients_authenticate_again_on_the_same_connection(short_sessions: SaslCluster) -> None:
    cluster = Cluster(short_sessions.bootstrap, None)
    topic = cluster.new_topic()
    arguments = (
        *("--bootstrap-server", f"localhost:{short_sessions.ports['SASL_SSL']}", "--topic", topic),
        *("--command-config", short_sessions.properties("SASL_SSL", "SCRAM-SHA-512", PASSWORD)),
    )
    sent = 0

    def has_authenticated_again_twice() -> bool:
        nonlocal sent
        producer.stdin.write(b"record\n")
        sent += 1
        logins = re.findall(r"<Connection (\d+) .* is User:alice by SCRAM-SHA-512", short_sessions.log())
        return max(Counter(logins).values(), default=0) >= 3

    with (
        tool_command(PRODUCER, arguments) as command,
        subprocess.Popen(command, stdin=subprocess.PIPE, bufsize=0) as producer,
    ):
        wait_for(has_authenticated_again_twice, short_sessions.tail)
    assert producer.returncode == 0
    assert cluster.end_offset(topic) == sent
