"""Certificate principals equal Java's, and rules match them in either spelling."""

import json
from pathlib import Path

import pytest

from strandline_broker.security.authorizer import Authorizer
from strandline_broker.security.principals import deny_spellings, principal_of, spellings
from strandline_broker.security.quotas import QuotaRegistry
from strandline_cluster.access.acl import AclRule, Operation, Permission, ResourceType
from strandline_cluster.access.quotas import DEFAULT, Entity, Limit, Quota

JAVA = json.loads((Path(__file__).parent / "data" / "java_subjects.json").read_text())
JAVA_SPELLING = "User:1.2.840.113549.1.9.1=#1603614062,CN=orders"
OPENSSL_SPELLING = "User:emailAddress=a@b,CN=orders"


def sequence(content: bytes) -> bytes:
    return b"\x30\x82" + len(content).to_bytes(2) + content


def principal(subject_hex: str, described=((("commonName", b"not text"),),)) -> str:
    version, serial, empty = b"\xa0\x03\x02\x01\x02", b"\x02\x01\x01", b"\x30\x00"
    signed = sequence(version + serial + 3 * empty + bytes.fromhex(subject_hex) + empty)
    return principal_of(sequence(signed + empty), {"subject": described})


def orders() -> str:
    (subject,) = (key for key, name in JAVA["names"].items() if f"User:{name}" == JAVA_SPELLING)
    return principal(subject, ((("commonName", "orders"),), (("emailAddress", "a@b"),)))


def rule(name: str, permission: Permission = Permission.ALLOW) -> AclRule:
    return AclRule(ResourceType.TOPIC, "t", name, Operation.WRITE, permission)


def may_write(client: str, *rules: AclRule, super_users=()) -> bool:
    authorizer = Authorizer(rules, super_users)
    allowed = authorizer.allows(client, "10.0.0.1", Operation.WRITE, ResourceType.TOPIC, "t")
    assert authorizer.allows_any_resource(client, "10.0.0.1", Operation.WRITE, ResourceType.TOPIC) == allowed
    return allowed


def test_principals_equal_those_of_java() -> None:
    for subject, name in JAVA["names"].items():
        found = principal(subject)
        assert f"User:{name}" in spellings(found)
        assert found == f"User:{name}" or name.startswith("CN=\\00"), "only a BMPString is decoded otherwise"


def test_different_subjects_share_no_spelling_that_grants() -> None:
    names = [name for subject in JAVA["names"] for name in spellings(principal(subject))]
    assert len(names) == len(set(names))


@pytest.mark.parametrize("subject", JAVA["misdecoded"])
def test_a_name_that_java_misdecodes_denies_but_does_not_grant(subject: str) -> None:
    client, name = principal(subject), f"User:{JAVA['misdecoded'][subject]}"
    assert name in deny_spellings(client)
    assert not may_write(client, rule(name), super_users=[name])
    assert not may_write(client, rule("User:*"), rule(name, Permission.DENY))
    assert may_write(client, rule(str(client)))


@pytest.mark.parametrize("name", [JAVA_SPELLING, OPENSSL_SPELLING])
def test_acls_and_super_users_match_either_spelling(name: str) -> None:
    client = orders()
    assert not may_write(client, rule("User:CN=orders"))
    assert may_write(client, rule(name))
    assert may_write(client, super_users=[name])
    assert not may_write(client, rule(JAVA_SPELLING), rule(OPENSSL_SPELLING), rule(name, Permission.DENY))


@pytest.mark.parametrize("name", [JAVA_SPELLING, OPENSSL_SPELLING])
def test_a_quota_in_either_spelling_precedes_the_default(name: str) -> None:
    own = Quota(Entity(name.removeprefix("User:")), {Limit.FETCH: 1.0})
    book = QuotaRegistry([own, Quota(Entity(DEFAULT), {Limit.FETCH: 2.0})])
    user, *aliases = (one.removeprefix("User:") for one in spellings(orders()))
    assert book.meter(Limit.FETCH, user, "", aliases).limit == 1.0


def test_the_openssl_spelling_is_the_one_in_stored_rules() -> None:
    described = (
        (("countryName", "DE"),),
        (("organizationName", " a+b= "),),
        (("commonName", "#x#"), ("userId", "7")),
    )
    assert "User:CN=\\#x#+UID=7,O=\\ a\\+b=\\ ,C=DE" in spellings(principal("3000", described))


def test_a_client_without_a_verified_certificate_is_anonymous() -> None:
    assert principal_of(b"", None) == principal_of(b"unverified", {}) == "User:ANONYMOUS"


@pytest.mark.parametrize("subject", ["3080", "30053103", "300c310a300806035504030c01ff"])
def test_a_malformed_subject_is_rejected(subject: str) -> None:
    with pytest.raises(ValueError, match=r"DER|truncated|utf-8"):
        principal(subject)
