"""Fixed scenarios of the users controller and a broker's authorizer. `AccessWorld` also checks its own invariants."""

import pytest
from tests.harness.security import access_control as model
from tests.harness.security.access_control import CREDENTIALS, LOST, REJECTED, STATE, AccessWorld, Rule, Spec

from strandline_cluster.access import user_credentials
from strandline_cluster.model import ACCESS_RULES, SECRET, AccessRules
from strandline_operator.controller.users.user_plans import key_of, owner_namespace

SALARIES = Rule("salaries")
NO_ORDERS = Rule("orders", allow=False)
ALICE = Spec("alice", (SALARIES, NO_ORDERS))


@pytest.fixture
def world():
    """Everybody may read `orders` except alice, who alone may read `salaries`. Other topics are open."""
    made = AccessWorld(allow_everyone=True)
    made.set_client_rules([("*", Rule("orders"))])
    made.apply("a", ALICE)
    made.converge()
    yield made
    made.close()


def assert_alice_is_unchanged(world):
    assert world.password_holder("alice") == world.users["a"].uid
    assert world.allows("alice", "Read", "salaries")
    assert not world.allows("alice", "Read", "orders")
    assert not world.allows("stranger", "Read", "salaries")


def edit_rules(world, path, value):
    stored = world.server.get(ACCESS_RULES, "demo.user.a")
    operations = [{"op": "add", "path": path, "value": value}]
    world.server.patch_if(ACCESS_RULES, "demo.user.a", stored["metadata"]["uid"], [], operations, None)


@pytest.mark.parametrize("mistake", model.MISTAKES)
def test_an_invalid_user_keeps_its_last_valid_state_until_it_is_deleted(world, mistake):
    world.apply("a", Spec("alice", (SALARIES,), mistake=mistake))
    world.run()
    world.stop_operator()
    world.converge()
    assert_alice_is_unchanged(world)
    if mistake != "malformed":
        assert world.ready("a").startswith("False InvalidConfig")
        assert world.ready("a").endswith("the last valid spec stays in effect")
    world.delete("a")
    world.run()
    assert world.password_holder("alice") is None
    assert not world.stored_rules("a")


@pytest.mark.parametrize("mistake", ["host", "quota", "cluster name", "username"])
def test_an_invalid_user_loses_a_removed_allow_rule_and_gains_nothing(world, mistake):
    world.apply("a", Spec("alice", (Rule("salaries", "Write"),), mistake=mistake))
    world.run(1.0)
    assert not world.allows("alice", "Read", "salaries")
    world.converge()
    assert not world.allows("alice", "Write", "salaries")
    assert not world.allows("alice", "Read", "orders")
    assert not world.allows("stranger", "Read", "salaries")
    assert world.ready("a").endswith("Allow rules that were removed from the spec are revoked")
    world.apply("a", ALICE)
    world.converge()
    assert_alice_is_unchanged(world)


@pytest.mark.parametrize("wider", [Rule("sal-"), Rule("*"), Rule("salaries", "All")])
def test_an_invalid_user_keeps_what_both_specs_allow(world, wider):
    world.apply("a", Spec("alice", (wider,), mistake="quota"))
    world.run()
    assert_alice_is_unchanged(world)
    world.stop_broker()  # The model does not know the operation All.
    world.apply("a", Spec("alice", (wider,)))
    world.run()
    world.apply("a", Spec("alice", (SALARIES,), mistake="quota"))
    world.run()
    own_rules = {rule for rule in world.stored_rules("a") if rule.principal == "User:alice"}
    assert own_rules == {SALARIES.for_user("alice")}


def test_a_mistyped_host_does_not_revoke_its_rule(world):
    world.apply("b", Spec("bob", (Rule("orders"),)))
    world.run()
    world.apply("b", Spec("bob", mistake="host"))
    world.run()
    assert world.stored_rules("b") == {Rule("orders").for_user("bob")}


def test_an_invalid_user_can_replace_its_password(world):
    before = world.broker.logins.current
    world.apply("a", ALICE._replace(mistake="username"))
    world.delete_password("a")
    world.converge()
    assert world.broker.logins.current is not before
    assert_alice_is_unchanged(world)


@pytest.mark.parametrize("mistake", ["host", "malformed"])
def test_a_user_inherits_nothing_from_a_deleted_user_of_the_same_name(world, mistake):
    world.stop_operator()
    world.delete("a")
    world.apply("a", ALICE._replace(mistake=mistake))
    world.converge()
    assert world.password_holder("alice") is None
    assert not world.stored_rules("a")


@pytest.mark.parametrize("fault", [REJECTED, LOST, model.UNREADABLE, model.SLOW])
@pytest.mark.parametrize("target", ["rules/b", "password/b", "status/b"])
def test_a_user_that_cannot_be_stored_does_not_delay_a_revocation(world, target, fault):
    world.fail(target, fault)
    world.apply("b", Spec("bob", (Rule("other"),)))
    world.run(40.0 if fault != model.SLOW else 1.0)
    world.delete("a")
    world.run(1.0)
    assert world.password_holder("alice") is None


def test_a_full_secret_affects_only_new_users(world, monkeypatch):
    size = sum(
        len(key + text) for key, text in world.server.get(SECRET, "demo-scram-credentials")["data"].items()
    )
    monkeypatch.setattr(user_credentials, "MAX_BYTES", 2 * size)
    world.apply("b", Spec("bob"))
    world.apply("c", Spec("carol"))
    world.run()
    assert world.ready("b").startswith("True")
    assert world.ready("c").startswith("False RequestRefused: the cluster has reached its limit of users")
    world.delete("a")
    world.run()
    assert world.password_holder("alice") is None
    assert world.ready("c").startswith("True")


def test_the_longest_names_have_valid_and_distinct_keys():
    name = "a" * 252
    keys = {key_of(owner): owner for owner in (f"{name}b", f"{name}c", f"apps/{name}b")}
    assert [len(key) for key in keys] == [253] * 3
    assert [owner_namespace(key) for key in keys] == ["", "", "apps"]


@pytest.mark.parametrize(
    ("target", "fault"), [(CREDENTIALS, REJECTED), (CREDENTIALS, model.UNREADABLE), (STATE, REJECTED)]
)
def test_deny_rules_outlast_a_password_that_cannot_be_revoked(world, target, fault):
    world.fail(target, fault)
    world.delete("a")
    world.run()
    assert world.password_holder("alice") is not None
    assert world.stored_rules("a") == {NO_ORDERS.for_user("alice")}
    world.converge()
    assert not world.stored_rules("a")


def test_a_new_user_cannot_authenticate_before_its_deny_rules_are_stored(world):
    world.fail("rules/b", REJECTED)
    world.apply("b", Spec("bob", (NO_ORDERS,)))
    world.run()
    assert world.password_holder("bob") is None
    assert world.ready("b").startswith(
        "False RequestRefused: the API server rejected AccessRules demo.user.b"
    )


def test_a_topic_stays_closed_while_it_passes_to_another_user(world):
    world.fail("rules/b", REJECTED)
    world.apply("b", Spec("bob", (Rule("sal-"),)))
    world.delete("a")
    world.run()
    assert not world.allows("alice", "Read", "salaries")
    assert not world.allows("stranger", "Read", "salaries")
    world.converge()
    assert world.allows("bob", "Read", "salaries")
    assert not world.stored_rules("a")


def test_an_unreadable_password_stays_valid_and_a_deleted_one_does_not(world):
    world.fail("password/a", model.UNREADABLE)
    world.run(70.0)
    assert_alice_is_unchanged(world)
    world.fail("password/a", REJECTED)
    world.delete_password("a")
    world.run(70.0)
    assert world.password_holder("alice") is None


@pytest.mark.parametrize("username", ["bob", "admin"])
def test_a_user_conflicts_with_a_user_that_a_client_created(world, username):
    world.create_client_user(username)
    world.apply("b", Spec(username, (SALARIES,)))
    world.converge()
    assert world.ready("b").startswith(f"False ResourceConflict: a Kafka client created the user {username}")
    assert world.password_holder(username) == "client"
    assert not world.stored_rules("b")
    world.delete("b")
    world.run()
    assert world.password_holder(username) == "client"


def test_an_older_user_cannot_take_a_username_that_is_in_use(world):
    world.apply("b", Spec("bob"))
    world.converge()
    world.apply("a", ALICE._replace(username="bob"))
    world.converge()
    assert world.ready("a").startswith("False ResourceConflict: User b already has the name bob")
    assert world.password_holder("bob") == world.users["b"].uid
    assert_alice_is_unchanged(world)
    world.apply("b", Spec("alice"))
    world.converge()
    assert world.password_holder("alice") == world.users["b"].uid, "two Users can swap their names"


@pytest.mark.parametrize("mistake", [None, "host"])
def test_users_keep_what_an_older_operator_stored(world, mistake):
    world.stop_operator()
    edit_rules(world, "/metadata/annotations", {})
    secret = world.server.get(SECRET, "demo-scram-credentials")
    entry = user_credentials.entries_of(secret["data"])["user.a"]
    without_uid = user_credentials.UserEntry(entry.name, entry.credentials, entry.source.split()[0])
    operations = [{"op": "add", "path": "/data/user.a", "value": without_uid.encode()}]
    world.server.patch_if(SECRET, "demo-scram-credentials", secret["metadata"]["uid"], [], operations, None)
    world.apply("a", ALICE._replace(mistake=mistake))
    world.converge()
    assert user_credentials.entries_of(world.server.get(SECRET, "demo-scram-credentials")["data"]) == {
        "user.a": entry
    }
    assert_alice_is_unchanged(world)


@pytest.mark.parametrize(
    "field", ["quotas", "operation", "resourceType", "resourceName", "principal", "host", "permission"]
)
def test_a_malformed_deny_rule_still_denies(world, field):
    world.set_client_rules([("*", Rule("orders")), ("bob", NO_ORDERS)], damaged_field=field)
    world.restart_broker(empty_volume=True)
    world.run()
    assert not world.allows("bob", "Read", "orders")


def test_the_operator_repairs_the_malformed_rules_of_a_user(world):
    edit_rules(world, "/spec/rules/1/host", "10.0.0.0/8")
    world.heal()
    world.run()
    assert not world.allows("alice", "Read", "orders")
    world.converge()


def test_a_finalizer_on_the_rules_does_not_delay_a_revocation(world):
    edit_rules(world, "/metadata/finalizers", ["example.org/backup"])
    world.delete("a")
    world.run()
    assert not world.stored_rules("a")


def test_the_settings_of_a_deleted_cluster_survive_restarts(world):
    world.delete_cluster()
    for _ in range(2):  # first from the appended changes, then from the whole image
        world.restart_broker()
        world.run()
        assert_alice_is_unchanged(world)
        assert world.allows("admin", "Read", "salaries")
        assert world.allows("stranger", "Read", "other")
    world.delete("a")
    world.run()
    assert world.password_holder("alice") is None


@pytest.mark.parametrize("empty_volume", [False, True])
def test_a_broker_that_missed_the_deletion_of_the_cluster_allows_only_what_acls_allow(world, empty_volume):
    world.set_authorization(allow_everyone=False, enabled=False)
    world.stop_broker()
    world.set_authorization(allow_everyone=False)
    world.delete_cluster()
    world.start_broker(empty_volume=empty_volume)
    world.run()
    assert_alice_is_unchanged(world)
    assert not world.allows("stranger", "Read", "other")


@pytest.mark.parametrize("value", ["simple", {"allowEveryoneIfNoAclFound": "false"}, {"superUsers": "alice"}])
def test_an_invalid_authorization_allows_only_what_acls_allow(world, value):
    world.break_authorization(value)
    assert_alice_is_unchanged(world)
    assert not world.allows("stranger", "Read", "other")
    assert not world.allows("a", "Read", "other")


def test_invalid_listeners_keep_passwords_and_do_not_delay_a_revocation(world):
    world.set_authorization(allow_everyone=True, listeners=[{"port": 9093}])
    world.run()
    assert_alice_is_unchanged(world)
    assert world.ready("a").startswith("False NoListener: spec.listeners of Cluster demo is invalid")
    world.delete("a")
    world.run()
    assert world.password_holder("alice") is None


def test_a_running_operator_revokes_acls_while_the_cluster_state_is_unreadable(world):
    world.fail(STATE, model.UNREADABLE)
    world.delete("a")
    world.run()
    assert SALARIES.for_user("alice") not in world.stored_rules("a")


def test_a_new_operator_changes_no_user_until_it_has_read_the_cluster_state(world):
    """The User may be missing only because a backup was restored, and then its Deny rules must stay."""
    world.stop_operator()
    world.delete("a")
    world.fail(STATE, model.UNREADABLE)
    world.start_operator()
    world.run(30.0)
    assert world.stored_rules("a") == {rule.for_user("alice") for rule in ALICE.rules}
    world.heal()
    world.run(model.RETRY_DEADLINE_S)
    assert (world.stored_rules("a"), world.password_holder("alice")) == (set(), None)


@pytest.mark.parametrize("value", ["apps", 7, ["Apps!"]])
def test_invalid_allowed_namespaces_remove_no_user(world, value):
    world.set_authorization(allow_everyone=True, allowedNamespaces=value)
    rules = AccessRules("demo", "User/apps/bob", (NO_ORDERS.for_user("bob"),))
    world.server.create(ACCESS_RULES, rules.to_object())
    world.run(70.0)
    assert not world.allows("bob", "Read", "orders")
    world.set_authorization(allow_everyone=True, allowedNamespaces=[])
    world.run()
    assert world.allows("bob", "Read", "orders")
