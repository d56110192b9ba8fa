"""Clients that authenticate with a token, using the settings in `docs/guides/authentication.md`."""

import asyncio
import logging
import tempfile
import time
import warnings
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiokafka
import confluent_kafka
import pytest
from aiokafka.abc import AbstractTokenProvider
from tests.harness.brokers.audit_lines import audit_lines
from tests.harness.brokers.in_process import cluster, leads, run_on_real_time, running, until
from tests.harness.cli.commands import invoke
from tests.harness.security.issuer import Issuer
from tests.harness.security.kafka_python_login import produce_with_kafka_python
from tests.harness.security.tokens import AUDIENCE, NAME, token
from tests.real.waiting import HANG_TIMEOUT_S
from tests.virtual.async_plugin import run_with

from strandline_broker import audit
from strandline_broker.api.brokers import live_brokers
from strandline_broker.server.broker import Broker
from strandline_cluster.access.acl import AclRule, Operation, ResourceType
from strandline_cluster.model import ACCESS_RULES, AccessRules
from strandline_cluster.model.cluster import STANDARD_AUTHORIZER

with warnings.catch_warnings():
    warnings.simplefilter("ignore", DeprecationWarning)  # of importlib.resources, by kafka-python
    from kafka.net.sasl.oauth import AbstractTokenProvider as KafkaPythonProvider

TOPIC, LISTENER = "t", "SASL_PLAINTEXT"


@asynccontextmanager
async def site(directory: Path, **more: str) -> AsyncIterator[tuple[Broker, Issuer]]:
    async with Issuer().running() as issuer, cluster(directory) as made:
        keys = {
            "listeners": f"{LISTENER}://127.0.0.1:0",
            "sasl_enabled_mechanisms": "OAUTHBEARER",
            "sasl_oauthbearer_expected_issuer": issuer.url,
            "sasl_oauthbearer_expected_audience": AUDIENCE,
            **more,
        }
        async with running(made, **keys) as broker:
            await made.create_topic(TOPIC)
            await leads(broker, TOPIC)
            await until(lambda: len(live_brokers(broker.view, LISTENER)) == 1)
            yield broker, issuer


def fresh(issuer: Issuer, **claims: Any) -> str:
    now = time.time()
    return token(**{"iss": issuer.url, "exp": now + 60, "nbf": now - 1, "iat": now} | claims)


def confluent_login(address: str, shown: str) -> str:
    return produce_by_confluent(address, {"oauth_cb": lambda _: (shown, time.time() + 60)})


def confluent_login_by_settings(address: str, shown: str) -> str:
    """The brokers' token endpoint needs no code in the client."""
    with tempfile.NamedTemporaryFile("w") as file:
        file.write(f"{shown}\n")
        file.flush()
        settings = {
            "sasl.oauthbearer.method": "oidc",
            "sasl.oauthbearer.grant.type": "urn:ietf:params:oauth:grant-type:jwt-bearer",
            "sasl.oauthbearer.assertion.file": file.name,
            "sasl.oauthbearer.token.endpoint.url": f"http://{address}/token",
        }
        return produce_by_confluent(address, settings)


def produce_by_confluent(address: str, settings: dict[str, Any]) -> str:
    complaints: list[str] = []
    producer = confluent_kafka.Producer(
        {
            "bootstrap.servers": address,
            "security.protocol": LISTENER,
            "sasl.mechanisms": "OAUTHBEARER",
            "error_cb": lambda error: complaints.append(error.str()),
            "logger": logging.getLogger("rdkafka"),
            **settings,
        }
    )
    producer.produce(TOPIC, b"x")
    deadline = time.monotonic() + HANG_TIMEOUT_S
    while len(producer) and not complaints and time.monotonic() < deadline:
        producer.poll(0.05)
    if len(producer):
        producer.purge()
    return " ".join(complaints)


def kafka_python_login(address: str, shown: str) -> str:
    class Provider(KafkaPythonProvider):  # type: ignore[misc]
        def token(self) -> str:
            return shown

    return produce_with_kafka_python(
        TOPIC,
        bootstrap_servers=address,
        security_protocol=LISTENER,
        sasl_mechanism="OAUTHBEARER",
        sasl_oauth_token_provider=Provider(),
    )


async def aiokafka_login(address: str, shown: str) -> str:
    class Provider(AbstractTokenProvider):  # type: ignore[misc]
        async def token(self) -> str:
            return shown

    producer = aiokafka.AIOKafkaProducer(
        bootstrap_servers=address,
        security_protocol=LISTENER,
        sasl_mechanism="OAUTHBEARER",
        sasl_oauth_token_provider=Provider(),
    )
    try:
        await producer.start()
        await producer.send_and_wait(TOPIC, b"x")
    except aiokafka.errors.KafkaError as error:
        return repr(error)
    finally:
        await producer.stop()
    return ""


LOGINS: tuple[Callable[..., Any], ...] = (
    confluent_login,
    confluent_login_by_settings,
    kafka_python_login,
    aiokafka_login,
)


async def complaint(login: Callable[..., Any], broker: Broker, shown: str) -> str:
    """Log in and produce; return what the client says if it cannot."""
    address = f"127.0.0.1:{broker.server.address(LISTENER)[1]}"
    if login is aiokafka_login:
        return await aiokafka_login(address, shown)
    return str(await asyncio.to_thread(login, address, shown))


def every_login(test: Callable[..., None]) -> Callable[..., None]:
    ignored = (
        "ignore::DeprecationWarning",
        "ignore::ResourceWarning",
        "ignore::pytest.PytestUnraisableExceptionWarning",  # sockets that kafka-python leaves
    )
    return pytest.mark.filterwarnings(*ignored)(pytest.mark.parametrize("login", LOGINS)(test))


@every_login
def test_a_service_account_logs_in_with_its_token(
    tmp_path: Path, login: Callable[..., Any], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, audit.logger.name)
    caplog.set_level(logging.DEBUG, "strandline_broker.api.sasl")

    async def scenario() -> None:
        async with site(tmp_path) as (broker, issuer):
            assert not await complaint(login, broker, fresh(issuer))
            assert f"User:{NAME} by OAUTHBEARER" in caplog.text
            rejected = fresh(issuer, aud="https://kubernetes.default.svc")
            assert await complaint(login, broker, rejected)
            lines = [line for line in audit_lines(caplog) if "audience" in line["details"]["reason"]]
            assert lines[0]["operation"] == (
                "token request" if login is confluent_login_by_settings else "SASL"
            )
            assert rejected.rpartition(".")[2] not in str(lines)
            assert f"not for this cluster, whose audience is '{AUDIENCE}'" in caplog.text

    run_on_real_time(scenario())


@every_login
def test_an_unauthorized_service_account_is_told_which_user_to_apply(
    tmp_path: Path, login: Callable[..., Any], caplog: pytest.LogCaptureFixture
) -> None:
    wanted = "apply a User in namespace shop with clusterRef.name"

    async def scenario() -> None:
        async with site(tmp_path, authorizer_class_name=STANDARD_AUTHORIZER) as (broker, issuer):
            await until(lambda: broker.view.access_rules() is not None)
            said = await complaint(login, broker, fresh(issuer))
            assert wanted in said + caplog.text
            assert "serviceAccountName orders" in said + caplog.text
            rule = AclRule(ResourceType.TOPIC, TOPIC, f"User:{NAME}", Operation.WRITE)
            rules = AccessRules(broker.view.cluster_name, "User/orders", (rule,))
            await broker.store.create(ACCESS_RULES, rules.to_object())
            await until(broker.view.access_rules)
            assert not await complaint(login, broker, fresh(issuer))

    run_on_real_time(scenario())


@pytest.mark.parametrize(
    "login",
    [
        """sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;
        sasl.oauthbearer.token.endpoint.url=file://{file}""",
        """sasl.oauthbearer.method=oidc
        sasl.oauthbearer.grant.type=urn:ietf:params:oauth:grant-type:jwt-bearer
        sasl.oauthbearer.assertion.file={file}
        sasl.oauthbearer.token.endpoint.url=http://{address}/token""",
    ],
    ids=["java", "librdkafka"],
)
@run_with(run_on_real_time)
async def test_admin_commands_log_in_with_a_token(tmp_path, login):
    async with site(tmp_path) as (broker, issuer):
        address = "{}:{}".format(*broker.server.address(LISTENER))
        file, properties = tmp_path / "token", tmp_path / "client.properties"
        file.write_text(fresh(issuer))
        common = f"bootstrap.servers={address}\nsecurity.protocol={LISTENER}\nsasl.mechanism=OAUTHBEARER\n"
        properties.write_text(common + login.format(file=file, address=address))
        result = await asyncio.to_thread(invoke, "quotas", "--properties", properties)
        assert "no quotas" in result.stderr
