"""A hold tells restored Users from Users that were created during it, whenever their namespace is first listed."""

from __future__ import annotations

from strandline_cluster.model import USER, User, new_object
from strandline_operator.controller.rollback.user_hold import UserHold
from strandline_operator.controller.users.user_plans import Stored, key_of, plan_user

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
