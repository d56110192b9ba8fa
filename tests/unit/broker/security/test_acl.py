"""ACL decisions: Kafka's named cases, and random cases against a model that scans every ACL."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.harness.search import examples

from strandline_broker.security.authorizer import Authorizer
from strandline_cluster.access.acl import (
    AclRule,
    Operation,
    PatternType,
    Permission,
    ResourceType,
    check_rule,
    normal_host,
)

TOPIC, GROUP, CLUSTER = ResourceType.TOPIC, ResourceType.GROUP, ResourceType.CLUSTER
DENY, PREFIXED = Permission.DENY, PatternType.PREFIXED
ALICE, HOST = "User:alice", "10.0.0.1"


def rule(name: str, operation: Operation, principal: str = ALICE, **more: object) -> AclRule:
    return AclRule(
        **{"resource_type": TOPIC, **more}, resource_name=name, principal=principal, operation=operation
    )  # type: ignore[arg-type]


def may(
    rules: list[AclRule], operation: Operation, name: str = "orders", host: str = HOST, who: str = ALICE
) -> bool:
    return Authorizer(rules).allows(who, host, operation, TOPIC, name)


def test_access_is_denied_by_default() -> None:
    assert not may([], Operation.READ)
    rules = [rule("orders", Operation.READ)]
    assert may(rules, Operation.READ)
    assert not may(rules, Operation.WRITE)
    assert not may(rules, Operation.READ, "orders2")
    assert not may(rules, Operation.READ, who="User:bob")
    assert not Authorizer(rules).allows(ALICE, HOST, Operation.READ, GROUP, "orders")


def test_allows_anything_detects_principals_with_some_permission() -> None:
    read = rule("orders", Operation.READ)
    assert Authorizer([read]).allows_anything(ALICE)
    assert not Authorizer([read]).allows_anything("User:bob")
    assert not Authorizer([read._replace(permission=DENY)]).allows_anything(ALICE)
    assert Authorizer([read._replace(principal="User:*")]).allows_anything("User:bob")
    assert Authorizer([read], ["User:bob"]).allows_anything("User:bob")
    assert Authorizer([read], allow_if_no_rule=True).allows_anything("User:bob")


def test_patterns_principals_and_hosts() -> None:
    assert may([rule("ord", Operation.READ, pattern_type=PREFIXED)], Operation.READ)
    assert may([rule("orders", Operation.READ, pattern_type=PREFIXED)], Operation.READ)
    assert not may([rule("orders2", Operation.READ, pattern_type=PREFIXED)], Operation.READ)
    assert may([rule("*", Operation.READ)], Operation.READ)
    assert may([rule("orders", Operation.ALL, "User:*")], Operation.READ)
    assert not may([rule("orders", Operation.READ, "Group:*")], Operation.READ)
    only_here = [rule("orders", Operation.READ, host=HOST)]
    assert may(only_here, Operation.READ)
    assert not may(only_here, Operation.READ, host="10.0.0.2")


def test_deny_wins_over_whatever_allows() -> None:
    allowed = [rule("orders", Operation.ALL), rule("*", Operation.ALL, "User:*")]
    for denied in (
        rule("*", Operation.READ, "User:*", permission=DENY),
        rule("o", Operation.ALL, pattern_type=PREFIXED, permission=DENY),
        rule("orders", Operation.READ, host=HOST, permission=DENY),
    ):
        assert not may([*allowed, denied], Operation.READ)
    assert may([*allowed, rule("orders", Operation.READ, "User:bob", permission=DENY)], Operation.READ)


def test_implied_operations() -> None:
    for operation in (Operation.READ, Operation.WRITE, Operation.DELETE, Operation.ALTER):
        assert may([rule("orders", operation)], Operation.DESCRIBE)
        denied = rule("orders", operation, permission=DENY)
        assert may([rule("orders", Operation.DESCRIBE), denied], Operation.DESCRIBE), (
            "denying implies nothing"
        )
    assert may([rule("orders", Operation.ALTER_CONFIGS)], Operation.DESCRIBE_CONFIGS)
    assert not may([rule("orders", Operation.CREATE)], Operation.DESCRIBE)
    assert not may([rule("orders", Operation.DESCRIBE)], Operation.READ)


def test_super_users_and_what_no_rule_names() -> None:
    rules = [rule("orders", Operation.ALL, "User:*", permission=DENY)]
    authorizer = Authorizer(rules, ["User:root"], allow_if_no_rule=True)
    assert authorizer.allows("User:root", HOST, Operation.DELETE, TOPIC, "orders")
    assert authorizer.allows(ALICE, HOST, Operation.DELETE, TOPIC, "others")
    assert not authorizer.allows(ALICE, HOST, Operation.DELETE, TOPIC, "orders")
    other = Authorizer([rule("orders", Operation.READ, "User:bob")], allow_if_no_rule=True)
    assert not other.allows(ALICE, HOST, Operation.READ, TOPIC, "orders"), "one rule closes a topic to others"


def test_writing_to_some_topic() -> None:
    def some(*rules: AclRule, **more: bool) -> bool:
        return Authorizer(rules, ["User:root"], **more).allows_any_resource(
            ALICE, HOST, Operation.WRITE, TOPIC
        )

    write = rule("orders", Operation.WRITE)
    assert some(write)
    assert not some(rule("orders", Operation.READ))
    assert not some(write, rule("orders", Operation.ALL, "User:*", permission=DENY))
    assert not some(write, rule("ord", Operation.WRITE, pattern_type=PREFIXED, permission=DENY))
    assert some(write, rule("orders-", Operation.WRITE, pattern_type=PREFIXED, permission=DENY))
    ours = rule("orders", Operation.WRITE, pattern_type=PREFIXED)
    assert some(ours, rule("orders", Operation.WRITE, permission=DENY)), "orders2 is still open"
    assert not some(rule("*", Operation.ALL), rule("*", Operation.WRITE, permission=DENY))
    assert some(rule("*", Operation.ALL), rule("o", Operation.WRITE, pattern_type=PREFIXED, permission=DENY))
    assert some(allow_if_no_rule=True)
    assert not some()


# -- any rules --

names = st.sampled_from(["*", "a", "ab", "abc", "b", "orders"])
principals = st.sampled_from(["User:a", "User:b", "User:*"])
hosts = st.sampled_from(["*", "10.0.0.1", "10.0.0.2"])
operations = st.sampled_from(Operation)
types = st.sampled_from([TOPIC, GROUP])
patterns = st.sampled_from(PatternType)
rules_of = st.lists(
    st.builds(AclRule, types, names, principals, operations, st.sampled_from(Permission), patterns, hosts),
    max_size=12,
)
DESCRIBES = {Operation.DESCRIBE, Operation.READ, Operation.WRITE, Operation.DELETE, Operation.ALTER}
SHOWS_CONFIGS = {Operation.DESCRIBE_CONFIGS, Operation.ALTER_CONFIGS}


def model(
    rules: list[AclRule],
    default: bool,
    who: str,
    host: str,
    operation: Operation,
    kind: ResourceType,
    name: str,
) -> bool:
    """The rules one by one, in the words of Kafka's documentation."""
    about = [
        rule
        for rule in rules
        if rule.resource_type == kind
        and (
            name.startswith(rule.resource_name)
            if rule.pattern_type == PREFIXED
            else rule.resource_name in (name, "*")
        )
    ]
    if not about:
        return default
    mine = [rule for rule in about if rule.principal in (who, "User:*") and rule.host in (host, "*")]
    if any(rule.permission == DENY and rule.operation in (operation, Operation.ALL) for rule in mine):
        return False
    implied_by = {Operation.DESCRIBE: DESCRIBES, Operation.DESCRIBE_CONFIGS: SHOWS_CONFIGS}.get(
        operation, {operation}
    )
    return any(rule.permission != DENY and rule.operation in implied_by | {Operation.ALL} for rule in mine)


@examples(400)
@given(
    rules_of,
    st.booleans(),
    principals,
    hosts,
    operations,
    types,
    st.text("ab*", min_size=1, max_size=4) | names,
)
def test_decisions_are_those_of_the_model(
    rules: list[AclRule],
    default: bool,
    who: str,
    host: str,
    operation: Operation,
    kind: ResourceType,
    name: str,
) -> None:
    found = Authorizer(rules, allow_if_no_rule=default).allows(who, host, operation, kind, name)
    assert found == model(rules, default, who, host, operation, kind, name)


@given(rules_of, principals, hosts, operations)
def test_some_topic_is_allowed_where_one_of_these_is(
    rules: list[AclRule], who: str, host: str, operation: Operation
) -> None:
    authorizer = Authorizer(rules)
    explicit = {Operation.ALL, operation}
    if not authorizer.allows_any_resource(who, host, operation, TOPIC):
        only = Authorizer([rule for rule in rules if rule.operation in explicit])
        assert not any(
            only.allows(who, host, operation, TOPIC, name) for name in ("a", "ab", "orders", "x", "by")
        )


@given(rules_of)
def test_rules_survive_json(rules: list[AclRule]) -> None:
    for one in rules:
        assert AclRule.from_object(one.to_object()) == one


@pytest.mark.parametrize(
    ("wrong", "message"),
    [
        (rule("orders", Operation.READ, "alice"), "User:alice"),
        (rule("", Operation.READ), "resource name"),
        (rule("a\nb", Operation.READ), "non-printable"),
        (rule("x" * 513, Operation.READ), "at most 512 bytes"),
        (rule("orders", Operation.READ, host="client.example"), "neither an IP address nor"),
        (rule("mine", Operation.CREATE, resource_type=CLUSTER), "kafka-cluster"),
    ],
)
def test_rules_that_could_never_apply_are_rejected(wrong: AclRule, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        check_rule(wrong)


def test_addresses_have_one_spelling() -> None:
    assert check_rule(rule("orders", Operation.READ, host="0:0:0:0:0:0:0:1")).host == "::1"
    assert normal_host("::ffff:10.0.0.1") == "10.0.0.1"
    assert normal_host("fe80::1%eth0") == "fe80::1"
    assert may([rule("orders", Operation.READ, host="0:0:0:0:0:0:0:1")], Operation.READ, host="::1")
