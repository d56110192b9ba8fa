"""`--properties` reads the files of Java clients. Java wrote the expected results and the stores in data/java."""

import json
import re
from pathlib import Path

import confluent_kafka
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from strandline_client.errors import CommandError
from strandline_client.kafka import settings as client_settings
from strandline_client.kafka.java_formats import parse_jaas, parse_properties
from strandline_operator.controller.users import user_passwords

DATA = Path(__file__).parent / "data" / "java"
JAVA = json.loads((DATA / "parsed.json").read_text())
CHAIN = x509.load_pem_x509_certificates((DATA / "chain.pem").read_bytes())
SECURED = "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nsasl.username=a\n"


@pytest.fixture
def load(tmp_path: Path):
    def load(content: str | bytes, *assignments: str) -> client_settings.Settings:
        file = tmp_path / "client.properties"
        file.write_bytes(content.encode() if isinstance(content, str) else content)
        return client_settings.load(file, assignments)

    return load


def accepted(settings: client_settings.Settings) -> dict:
    """Return the settings with which librdkafka creates a client. It has no broker to connect to."""

    def create(config: dict) -> dict:
        confluent_kafka.Consumer({"group.id": "g", "log_level": 0, **config}).close()
        return config

    return client_settings.create_client(create, *settings)


@pytest.mark.parametrize(
    ("kind", "parse"), [("properties", parse_properties), ("jaas", lambda text: parse_jaas(text).options)]
)
def test_text_is_parsed_as_java_parses_it(kind: str, parse) -> None:
    for text, expected in JAVA[kind].items():
        try:
            found = parse(text)
        except ValueError:
            found = None
        assert found == expected, text


@pytest.mark.parametrize("encoding", ["latin-1", "utf-8", "utf-8-sig", "utf-16"])
def test_the_encoding_makes_no_difference(load, encoding: str) -> None:
    assert load("client.id = Müller \r\n".encode(encoding)).values == {"client.id": "Müller"}


def test_the_file_of_a_user_yields_its_name_and_password(load) -> None:
    name, password = 'Mü\\ller "😀"', "a\\b\"c';=# \\n"
    written = user_passwords.client_settings(
        name, password, user_passwords.Connection("host:1", "SASL_PLAINTEXT")
    )
    values = load(written["client.properties"]).values
    assert (values["sasl.username"], values["sasl.password"]) == (name, password)


def test_settings_of_other_programs_are_skipped(load, capsys: pytest.CaptureFixture[str]) -> None:
    others = (
        "key.serializer=org.X\nschema.registry.ssl.truststore.location=/x\nprint.key=true\nsecret-word\nlogger=x\n"
        "ssl.keymanager.algorithm=SunX509\nsasl.login.refresh.buffer.seconds=1\nssl.protocol=TLSv1.3\n"
        "max.poll.interval.ms=10000\npartition.assignment.strategy=org.a.RangeAssignor, org.a.CooperativeStickyAssignor\n"
    )
    config = accepted(load(f"{SECURED}sasl.password=b\n{others}"))
    assert config.pop("partition.assignment.strategy") == "range"
    assert config.keys() == {"security.protocol", "sasl.mechanism", "sasl.username", "sasl.password"}
    assert re.findall(r"warning: (\S+)", capsys.readouterr().err) == ["max.poll.interval.ms"]
    with pytest.raises(CommandError, match="No such configuration property"):
        accepted(load(others, "key.serializer=typed"))


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("ssl.truststore.locaton=/hunter2", "ssl.truststore.locaton is not supported"),
        ("ssl.engine.factory.class=org.X", "ssl.engine.factory.class is not supported"),
        ("sasl.client.callback.handler.class=org.X", "is not supported"),
        ("sasl.login.callback.handler.class=org.X", "needs Java"),
        ("security.protocol=TLS", "security.protocol"),
        ("ssl.cipher.suites=TLS_AES_256_GCM_SHA384", "ssl.cipher.suites"),
        ("ssl.enabled.protocols=TLSv1.1", "only TLSv1.2"),
        ("sasl.jaas.config=Krb5LoginModule required keyTab=hunter2;", "only login modules"),
        ('sasl.jaas.config=M required username="a" password="hunter2', "quote"),
        ('sasl.jaas.config=M required username="a" password="hunter2" tokenauth=true;', "delegation tokens"),
        ("config.providers=file\nsasl.password=${file:/hunter2:x}", "config provider"),
        ("sasl.password=hunter2\\user", "line 4 has a malformed"),
        ("a=b\\\n  c\r\n# d\\\nsasl.password=hunter2\\ud83d", "line 7 has a malformed"),
        ("ssl.truststore.location=/no/such/file", "No such file"),
        (
            f"ssl.truststore.location={DATA}/truststore.jks\nssl.truststore.password=hunter2",
            "password is wrong",
        ),
        (
            f"ssl.truststore.location={DATA}/truststore.p12\nssl.truststore.password=hunter2",
            "password is wrong",
        ),
        (f"ssl.keystore.location={DATA}/keystore.jks\nssl.keystore.password=store", "check ssl.key.password"),
        (f"ssl.keystore.location={DATA}/chain.pem", "no private key"),
    ],
)
def test_a_security_setting_that_cannot_be_applied_is_an_error(load, line: str, message: str) -> None:
    with pytest.raises(CommandError, match=message) as error:
        accepted(load(SECURED + line))
    assert "hunter2" not in error.value.message


@pytest.mark.parametrize(("suffix", "key_password"), [("jks", "keyä"), ("p12", "store")])
def test_stores_that_java_wrote_are_converted(load, suffix: str, key_password: str) -> None:
    lines = [
        f"ssl.{kind}.location={DATA}/{kind}.{suffix}\nssl.{kind}.password=store"
        for kind in ("keystore", "truststore")
    ]
    settings = load("\n".join(["security.protocol=SSL", f"ssl.key.password={key_password}", *lines]))
    values = settings.values
    assert x509.load_pem_x509_certificates(values["ssl.ca.pem"].encode()) == CHAIN[1:]
    assert x509.load_pem_x509_certificates(values["ssl.certificate.pem"].encode()) == CHAIN
    key = serialization.load_pem_private_key(values["ssl.key.pem"].encode(), None)
    assert key.public_key() == CHAIN[0].public_key()
    assert accepted(settings)


def test_a_truncated_store_is_reported(load, tmp_path: Path) -> None:
    (tmp_path / "short.jks").write_bytes((DATA / "truststore.jks").read_bytes()[:45])
    with pytest.raises(CommandError, match="truncated"):
        load(f"security.protocol=SSL\nssl.truststore.location={tmp_path}/short.jks")


def test_oauth_settings_are_translated(load, tmp_path: Path) -> None:
    common = (
        "security.protocol=SASL_SSL\nsasl.mechanism=OAUTHBEARER\n"
        "sasl.login.callback.handler.class=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler\n"
        "sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required"
    )
    url = "sasl.oauthbearer.token.endpoint.url"
    values = load(
        f"{common} clientId='a' clientSecret='b' extension_pool='c';\n{url}=https://issuer.invalid"
    ).values
    names = ("method", "client.id", "client.secret", "extensions")
    assert [values[f"sasl.oauthbearer.{name}"] for name in names] == ["oidc", "a", "b", "pool=c"]
    (tmp_path / "token").write_text("a.b.c\n")
    assert accepted(load(f"{common};\n{url}=file://{tmp_path}/token"))["oauth_cb"]("")[0] == "a.b.c"
