"""`strandline acls` and `quotas` read their options as people type them, and reject ambiguous ones."""

import ssl

import pytest
from tests.harness.cli.commands import invoke

from strandline_cli.client.admin.acls import Acl
from strandline_cli.commands import acls, quotas
from strandline_cli.commands.inspect import with_current_readiness
from strandline_client.errors import CommandError
from strandline_client.kafka import security


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("alice", "User:alice"),
        (" USER: Alice", "User:Alice"),
        ("*", "User:*"),
        ("system:serviceaccount:shop:orders", "User:system:serviceaccount:shop:orders"),
        ("CN=a:b,O=c", "User:CN=a:b,O=c"),
        ("Group:admins", "Group:admins"),
    ],
)
def test_principals(text, expected):
    assert acls.principal(text) == expected


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("acls create --topic t --operation read", "needs --allow-principal"),
        ("acls create --allow-principal a --topic t --operation raed", "is not one of All, Read"),
        ("acls create --allow-principal a --group g --operation WRITE", "the operations of a Group are"),
        ("acls create --allow-principal a --topic t --operation read,cluster_action", "ClusterAction"),
        ("acls create --allow-principal a --topic t* --operation read", "--resource-pattern-type prefixed"),
        ("acls delete", "select the ACLs"),
        ("acls --operation delete --data-dir nowhere", "there is no cluster in nowhere"),
        ("quotas alter producer_byte_rate=1", "name the clients"),
        ("quotas alter --user * producer_byte_rate=1", "--default user"),
        ("quotas alter --user a producer_byte_rate=10Mb/s", "may mean bits"),
        ("quotas alter --user a producer_byte_rate=1,5MB", "bytes per second"),
        ("quotas alter --user a request_percentage=nan", "above 0"),
        ("quotas alter --user a rate=1", "the quotas are"),
        ("transactions abort id --topic t", "name either"),
    ],
)
def test_rejected_before_connecting(line, cause, tmp_path):
    result = invoke(*line.split(), folder=tmp_path)
    assert result.exit_code != 0
    assert cause in result.stderr


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("producerByteRate=1MiB", ("producer_byte_rate", 1 << 20)),
        ("CONSUMER-BYTE-RATE = 1.5 MB/s", ("consumer_byte_rate", 1_500_000)),
        ("request_percentage=12.5 %", ("request_percentage", 12.5)),
    ],
)
def test_limits(text, expected):
    assert quotas.parse_limit(text) == expected


def test_only_listing_includes_wildcards():
    wide = Acl("User:*", "Topic", "ord", "Prefixed", "All", "Allow", "*")
    subject, resource = acls.Subject("Allow", "User:a"), acls.Resource("Topic", "orders")
    selection = acls.Selection([subject], [resource], ["Read"], ["10.0.0.1"])
    assert [selection.matches(wide, one) for one in ("match", "any", "literal")] == [True, False, False]


def test_tls_restrictions_are_applied_or_rejected():
    context = security.load({"security.protocol": "ssl", "ssl.cipher.suites": "PSK"}).tls
    assert (context.check_hostname, context.minimum_version) == (True, ssl.TLSVersion.TLSv1_3)
    with pytest.raises(CommandError, match=r"ssl\.curves\.list"):
        security.load({"security.protocol": "SSL", "ssl.curves.list": "P-384"})


def test_a_token_is_read_from_its_file(tmp_path):
    (tmp_path / "token").write_text("abc\r\n")
    settings = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanisms": "oauthbearer"}
    config = security.load({**settings, "sasl.oauthbearer.token.endpoint.url": (tmp_path / "token").as_uri()})
    assert config.login.token == "abc"


def test_nothing_is_ready_in_a_stopped_cluster(tmp_path):
    rows = with_current_readiness(tmp_path, ("NAME", "READY", "REASON"), [("orders", "True", "")])
    assert rows == [("orders", "False", "the cluster is not running")]


def test_listing_includes_the_allow_rules_that_imply_an_operation():
    allow, deny = (Acl("User:a", "Topic", "t", "Literal", "Read", one, "*") for one in ("Allow", "Deny"))
    selection = acls.Selection([], [], ["Describe"], [])
    assert selection.matches(allow, "match")
    assert not selection.matches(deny, "match")
    assert not selection.matches(allow, "literal"), "deletion needs an exact match"
