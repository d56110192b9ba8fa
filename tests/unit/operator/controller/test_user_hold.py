"""A hold tells restored Users from Users that were created during it, whenever their namespace is first listed."""

from strandline_cluster.access.acl import AclRule, Operation, ResourceType, placeholder
from strandline_cluster.model import USER, AccessRules, User, new_object
from strandline_operator.controller.rollback.user_hold import UserHold
from strandline_operator.controller.users.user_plans import Stored, StoredRules, key_of, plan_user

DENY = {"resource": {"type": "topic", "name": "orders"}, "operations": ["Read"], "type": "deny"}


def plans_of(*owners):
    plans = {}
    for owner in owners:
        spec = {
            "clusterRef": {"name": "demo"},
            "serviceAccountName": "app",
            "authorization": {"type": "simple", "acls": [DENY]},
        }
        obj = new_object(USER, owner.rpartition("/")[2], spec)
        obj["metadata"] |= {"uid": owner, "generation": 1}
        plans[key_of(owner)] = plan_user(owner, User.from_object(obj), Stored({}, {}))
    return plans


def test_only_a_user_that_its_first_list_lacks_gets_its_deny_rules_during_the_hold():
    hold = UserHold(era=1)
    hold.restrict({}, {}, listed=frozenset({""}))
    plans = plans_of("created", "apps/restored")
    hold.restrict(plans, {}, listed=frozenset({"", "apps"}))
    assert plans[key_of("created")].rules
    assert not plans[key_of("apps/restored")].rules

    plans = plans_of("apps/restored", "apps/created")
    hold.restrict(plans, {}, listed=frozenset({"", "apps"}))
    assert plans[key_of("apps/created")].rules
    assert not plans[key_of("apps/restored")].rules


def test_an_invalid_user_loses_a_recovered_allow_rule_only_once_it_is_edited():
    key, hold = key_of("alice"), UserHold(era=1)
    rule = AclRule(ResourceType.TOPIC, "orders", "User:alice", Operation.READ)
    recovered = AccessRules("demo", "User/alice", (rule,))
    stored = {key: StoredRules(recovered.to_object(), recovered)}
    spec = {
        "clusterRef": {"name": "demo"},
        "authentication": {"type": "tls"},
        "quotas": {"controllerMutationRate": 0},
    }
    for generation, rules, difference_count in ((1, None, 1), (2, (placeholder(rule),), 0)):
        obj = new_object(USER, "alice", spec)
        obj["metadata"] |= {"uid": "alice", "generation": generation}
        plans = {key: plan_user("alice", User.from_object(obj), Stored({}, stored))}
        differences = hold.restrict(plans, stored, listed=frozenset({""}))
        assert (plans[key].rules, len(differences)) == (rules, difference_count)
