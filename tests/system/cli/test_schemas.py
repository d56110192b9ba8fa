"""`consume` and `produce` with a schema registry, against Confluent's serializers and against hostile input."""

import base64
import csv
import io
import json
import ssl
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from confluent_kafka import Producer
from tests.harness.cli.commands import invoke, strandline
from tests.harness.net.certificates import Authority
from tests.harness.schemas.schema_records import FORMATS, ORDERS, Orders
from tests.harness.schemas.schema_registry import ContextRegistry, FakeRegistry, framed, reference
from tests.real.dev_cluster import DevCluster

from strandline_cli.client.connection import Target
from strandline_cli.client.reset_command import cluster_options_of
from strandline_cli.console import records, skipping
from strandline_client.schemas import codec
from strandline_client.schemas.records import Decoder
from strandline_client.schemas.registry import Registry
from strandline_client.schemas.registry_settings import open_registry


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimpleNamespace]:
    with DevCluster(tmp_path_factory.mktemp("schemas") / "data") as cluster, FakeRegistry() as registry:
        orders = Orders(registry)
        orders.write(cluster.bootstrap)
        server = ("--server", cluster.bootstrap)
        decode = (*server, "--schema-registry", registry.url)
        yield SimpleNamespace(cluster=cluster, registry=registry, orders=orders, server=server, decode=decode)


def lines(output: str) -> list[dict]:
    return [json.loads(line) for line in output.splitlines()]


def stored(shop, topic: str, name: str = "value") -> list[bytes]:
    found = lines(strandline("consume", topic, "--json", *shop.server))
    return [
        record[name].encode() if name in record else base64.b64decode(record[f"{name}Base64"])
        for record in found
    ]


@pytest.mark.parametrize("kind", FORMATS)
def test_confluents_records_are_decoded_and_its_deserializers_read_what_produce_wrote(shop, kind):
    shop.registry.requests.clear()
    output = strandline("consume", f"{kind}-orders", "--json", "--key-type", "long", *shop.decode)
    found = lines(output)
    assert [{**record["value"], "id": int(record["value"]["id"])} for record in found] == ORDERS
    assert [record["key"] for record in found] == [0, 1, 2, 3]
    assert len({record["valueSchema"]["id"] for record in found}) == 2
    options = ("--json", "--key-type", "long", "--subject", f"{kind}-orders-value", *shop.decode)
    strandline("produce", f"{kind}-copy", "--partition", 0, *options, stdin=output)
    assert {method for method, _ in shop.registry.requests} == {"GET"}, "nothing is registered"
    copied = [shop.orders.deserialize(kind, data) for data in stored(shop, f"{kind}-copy")]
    assert [{name: value for name, value in order.items() if value is not None} for order in copied] == ORDERS
    assert stored(shop, f"{kind}-copy", "key") == [number.to_bytes(8) for number in range(4)]


def test_only_the_option_turns_decoding_on(shop, tmp_path):
    (tmp_path / "client.properties").write_text(f"schema.registry.url={shop.registry.url}\n")
    shop.registry.requests.clear()
    options = ("--properties", tmp_path / "client.properties", *shop.server)
    found = lines(strandline("consume", "avro-orders", "--json", *options))
    assert list(found[0]) == ["topic", "partition", "offset", "timestamp", "key", "valueBase64", "headers"]
    assert strandline("consume", "avro-orders", "--key", 1, *options) == ""
    assert (
        len(lines(strandline("consume", "avro-orders", "--json", "--key", 1, "--key-type", "long", *options)))
        == 1
    )
    assert shop.registry.requests == []
    result = invoke(
        "produce", "plain", "--json", *shop.server, stdin='{"value": {}, "valueSchema": {"id": 1}}'
    )
    assert "unknown field 'valueSchema'" in result.stderr


def test_lines_are_encoded_until_one_does_not_fit_and_bad_records_are_shown_with_the_reason(shop):
    shop.registry.register("events-key", '"string"')
    count_id = shop.registry.register("events-value", {"type": "array", "items": "int"})
    options = ("--key-subject", "events-key", "--key-separator", ":", "--partition", 0, *shop.decode)
    result = invoke("produce", "events", *options, stdin='\ufeffa:[1]\r\n42:[2]\r\nc:[3, "x"]\r\n')
    assert result.exit_code == 1
    assert "line 3 does not fit subject events-value" in result.stderr
    assert '1: expected int, not "x" (2 records written' in result.stderr
    producer = Producer({"bootstrap.servers": shop.cluster.bootstrap, "enable.idempotence": True})
    for value in (framed(count_id, b"\x02"), framed(999, b"\xff"), b"plain", None):
        producer.produce("events", value, partition=0)
    assert producer.flush(60) == 0
    assert strandline("consume", "events", "--key", "42", "--show", "key", *shop.decode) == "42\t[2]\n"
    result = invoke("consume", "events", *shop.decode)
    assert result.stdout_bytes.splitlines()[1:5] == [
        b"[2]",
        framed(count_id, b"\x02"),
        framed(999, b"\xff"),
        b"plain",
    ]
    for reason in ("is truncated", "the registry has no schema 999", "does not begin with a schema id"):
        assert reason in result.stderr


def test_a_decoded_null_does_not_become_a_tombstone(shop):
    schema_id = shop.registry.register("notes-value", ["null", "string"])
    stdin = '{"value": null, "valueSchema": {"id": 1}}\n{"value": null}'
    strandline("produce", "notes", "--json", "--partition", 0, *shop.decode, stdin=stdin)
    first, second = lines(strandline("consume", "notes", "--json", *shop.server))
    assert (first["value"].encode(), second["value"]) == (framed(schema_id, b"\0"), None)


def search(shop, topic: str, body: dict, decoder: codec.Codec | None = None) -> dict:
    target = Target(shop.cluster.bootstrap, Path(), {})
    wanted = records.parse_search(topic, {"from": "beginning", **body}, 0, decoder)
    return records.search(target, target.admin(), wanted)


def test_a_search_by_key_reports_keys_that_it_cannot_decode(shop, monkeypatch):
    monkeypatch.setattr(records, "SEARCH_S", 600)
    line = json.dumps({"keyBase64": base64.b64encode(framed(999, b"\x02a")).decode(), "value": "{}"})
    strandline("produce", "lost", "--json", *shop.server, stdin=f"{line}\n{line}")
    reason = "the registry has no schema 999"
    assert invoke("consume", "lost", "--key", "a", *shop.decode).stderr.count(reason) == 1
    with codec.Codec(Registry(shop.registry.url)) as shared:
        for body in ({"key": "a"}, {"fields": "@key = a"}):
            (omission,) = search(shop, "lost", body, shared)["omissions"]
            assert reason in omission["message"]


def test_an_end_time_finds_records_that_are_out_of_order(shop, monkeypatch):
    monkeypatch.setattr(records, "SEARCH_S", 600)
    until_ms = time.time_ns() // 10**6 - 60_000
    stdin = "\n".join(json.dumps({"value": "", "timestamp": until_ms + ms}) for ms in (-3, 0, -2, 1, -1))
    strandline("produce", "late", "--json", "--partition", 0, *shop.server, stdin=stdin)
    page = search(shop, "late", {"until": f"@{until_ms}"})
    assert ([record["offset"] for record in page["records"]], page["scope"]["omissions"]) == ([0, 2, 4], [])
    monkeypatch.setattr(records, "LOOKAHEAD_OFFSETS", 2)
    for reads_all, expected in ((False, ([2, 0], ["The search leaves out 2"])), (True, ([4, 2, 0], []))):
        body = {"until": f"@{until_ms}", "from": "end", "backward": True, "readsAll": reads_all}
        page = search(shop, "late", body)
        notices = [omission["message"].partition(" offsets")[0] for omission in page["scope"]["omissions"]]
        assert ([record["offset"] for record in page["records"]], notices) == expected


def test_produce_needs_a_registered_subject_and_never_skips_encryption(shop):
    shop.registry.register("cards-value", '"string"', ruleSet={"domainRules": [{"type": "ENCRYPT"}]})
    for topic, message in (("unknown", "has no subject unknown-value"), ("cards", "a rule that encrypts")):
        result = invoke("produce", topic, *shop.decode, stdin='"4111"')
        assert (result.exit_code, message in result.stderr) == (1, True)
    assert "cards" not in strandline("topics", "-o", "name", *shop.server)


@pytest.mark.parametrize("reports_subject", [True, False])
def test_ids_and_references_belong_to_the_context_of_their_subject(shop, reports_subject):
    topic, money = f"contexts-{reports_subject}", {"amount": 50, "fee": 1}
    with ContextRegistry(reports_subject=reports_subject) as registry:
        for context, part, names in (("", "key", ("fee", "amount")), (":.shop:", "value", ("amount", "fee"))):
            fields = [{"name": name, "type": "int"} for name in names]
            registry.add(f"{context}money", 1, {"type": "record", "name": "Money", "fields": fields})
            registry.add(f"{context}{topic}-{part}", 2, "Money", reference("Money", "money"))
        options = (topic, "--json", "--schema-registry", registry.url, *shop.server)
        line = json.dumps({"key": money, "value": money})
        strandline("produce", *options, "--key-subject", f"{topic}-key", stdin=line)
        assert stored(shop, topic, "key") + stored(shop, topic) == [framed(2, b"\2d"), framed(2, b"d\2")]
        (record,) = lines(strandline("consume", *options))
        assert record["key"] == record["value"] == money
        assert "means another schema" in invoke("produce", *options, "--subject", ":.shop:money").stderr
        registry.denies_subjects = True
        with pytest.raises(codec.SchemaError, match="denies access"):
            Registry(registry.url).by_id(2, f"{topic}-value")


def test_hostile_schemas_and_records_hit_a_limit_and_the_next_record_is_decoded(monkeypatch):
    with FakeRegistry() as registry, codec.Codec(Registry(registry.url)) as shared:
        nulls = registry.register("nulls", {"type": "array", "items": "null"})
        chain = registry.register(
            "chain", {"type": "record", "name": "A", "fields": [{"name": "a", "type": ["null", "A"]}]}
        )
        cycle = registry.register("cycle", '"B"', references=[reference("B", "cycle")])
        # The library `regex` optimizes many of the well-known exponential patterns, but not this one.
        registry.register("pattern", {"pattern": "^(a|a)+$"}, "JSON")
        decoder = Decoder(shared, max_overruns=1)
        assert "nested too deeply" in decoder.value(framed(chain, b"\x02" * 2_000 + b"\0")).error
        assert f"schema {cycle} cannot be used" in decoder.value(framed(cycle, b"")).error
        assert "larger than 8 MiB" in decoder.value(framed(nulls, bytes(8 << 20))).error
        with monkeypatch.context() as patch:
            patch.setattr(codec, "RECORD_CPU_S", 0.05)
            bomb = framed(nulls, b"\xfe" + b"\xff" * 8 + b"\x01\0")
            assert "more than 0.05 s of CPU time" in decoder.value(bomb).error
            assert "other records with schema" in decoder.value(bomb).error
            with pytest.raises(codec.LimitError):
                shared.encode(shared.registry.by_subject("pattern", None)[0], b'"%sb"' % (b"a" * 64))
        assert shared.decode(framed(nulls, b"\x04\0")).json == b"[null,null]"
        registry.requests.clear()
        assert {decoder.value(framed(77, b"")).error for _ in range(3)} == {"the registry has no schema 77"}
        assert len(registry.requests) == 1


def test_the_password_comes_from_a_file_and_goes_only_to_a_trusted_registry(tmp_path):
    authority = Authority(tmp_path)
    authority.issue("tls", "registry")
    certificate, key = tmp_path / "tls.crt", tmp_path / "tls.key"
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(certificate, key)
    file, trust = tmp_path / "registry.properties", f"schema.registry.ssl.ca.location = {authority.ca_path}\n"
    header = f"Basic {base64.b64encode(b'ada:s3cret').decode()}"

    def failure(url: str, text: str) -> str:
        file.write_text(text)
        result = invoke("consume", "orders", "--schema-registry", url, "--schema-registry-properties", file)
        assert result.exit_code != 0
        assert "s3cret" not in result.output
        return result.stderr

    with FakeRegistry(authorization=header, tls=tls) as registry, FakeRegistry() as elsewhere:
        registry.register("text", '"string"')
        assert "is not trusted" in failure(registry.url, "basic.auth.user.info=ada:s3cret")
        assert registry.requests == []
        assert "valid user name and password" in failure(
            registry.url, f"{trust}basic.auth.user.info=ada:s3cret2"
        )
        assert "must be USER:PASSWORD" in failure(registry.url, "basic.auth.user.info=s3cret")
        assert "is in quotes" in failure(registry.url, 'basic.auth.user.info="ada:s3cret"')
        assert "must not contain a password" in failure(registry.url.replace("//", "//ada:s3cret@"), trust)
        file.write_text(f"{trust}basic.auth.user.info=ada:s3cret")
        assert open_registry(registry.url, file).by_id(1).text == '"string"'
        tls.load_verify_locations(authority.ca_path)
        tls.verify_mode = ssl.CERT_REQUIRED
        assert "client certificate" in failure(registry.url, file.read_text())
        file.write_text(f"{file.read_text()}\nssl.certificate.location={certificate}\nssl.key.location={key}")
        assert open_registry(registry.url, file).by_id(1).text == '"string"'
        registry.redirect = elsewhere.url
        assert "redirect, which is not followed" in failure(registry.url, file.read_text())
        assert elsewhere.requests == []


def test_the_skip_command_survives_a_shell_and_has_no_secret(shop, tmp_path):
    assignments = ["security.protocol=PLAINTEXT", "sasl.oauthbearer.config=s3cret"]
    options = cluster_options_of(Target(shop.cluster.bootstrap, Path(), {}), None, assignments)
    assert options.omitted == ["--property sasl.oauthbearer.config"]
    names = ["-a b'; touch x #$(touch x)", "group/\\'\n\x1b[201~\u202e`touch x`"]
    for name in names:
        command = skipping.command(name, "avro-orders", 0, 1, options)
        assert command.isprintable()
        assert "s3cret" not in command
        script = f'strandline() {{ printf "%s\\0" "$@"; }}; {command}'
        words = subprocess.run(["bash", "-c", script], capture_output=True, check=True, cwd=tmp_path).stdout
        strandline(*words.decode().split("\0")[:-1])
    assert not list(tmp_path.iterdir())
    listed = json.loads(strandline("groups", "-o", "json", *shop.server))
    assert sorted(group["group"] for group in listed["items"]) == sorted(names)


@pytest.mark.parametrize("kind", FORMATS)
def test_confluents_deserializers_read_the_rows_of_a_csv_file(shop, kind):
    order = ORDERS[-1]
    cells = [value if isinstance(value, str) else json.dumps(value) for value in order.values()]
    text = io.StringIO()
    csv.writer(text, delimiter=";").writerows([order.keys(), cells])
    options = ("--key-field", "id", "--key-type", "long", "--subject", f"{kind}-orders-value", *shop.decode)
    if kind == "protobuf":
        options += ("--message", "Order")
    strandline("produce", f"{kind}-rows", "--format", "csv", *options, stdin=text.getvalue())
    assert [shop.orders.deserialize(kind, data) for data in stored(shop, f"{kind}-rows")] == [order]
    assert stored(shop, f"{kind}-rows", "key") == [order["id"].to_bytes(8)]
