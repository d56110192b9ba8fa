"""A search over Users, ACLs and the Cluster's `authorization`, with invalid specs, failing writes and restarts.

`tests.harness.security.access_control` has the invariants. The mutants show that the search finds the faults that it is
meant for.
"""

import logging

import pytest
from hypothesis import Phase, settings  # noqa: TID251 - a mutant is searched until it is found, at every depth
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    precondition,
    rule,
    run_state_machine_as_test,
)
from tests.harness import search
from tests.harness.security import access_control as model
from tests.harness.security.access_control import AccessWorld, Rule, Spec

from strandline_broker.api.authorization import Access
from strandline_operator.controller.users import user_plans
from strandline_operator.controller.users.controller import UserController
from strandline_operator.controller.users.user_writes import Enforcement

STEPS = 30
NAMES = ("a", "b", "c")
names = st.sampled_from(NAMES)
rules = st.builds(
    Rule,
    st.sampled_from([*model.TOPICS, *model.TOPICS, "sal-", "*"]),
    st.sampled_from(["Read", "Write"]),
    st.booleans(),
)
acls = st.lists(rules, max_size=2, unique=True).map(tuple)
identities = st.sampled_from(
    [
        ("alice", model.SCRAM),
        ("bob", model.SCRAM),
        ("admin", model.SCRAM),
        ("CN=x", "tls"),
        ("bob", "oauth"),
    ]
)
specs = st.builds(lambda identity, rules: Spec(identity[0], rules, identity[1]), identities, acls)
client_rules = st.lists(st.tuples(st.sampled_from(["*", "*", "alice", "CN=x"]), rules), max_size=2)
failures = st.sampled_from([model.REJECTED, model.LOST, model.UNREADABLE])
faults = st.one_of(
    st.tuples(st.sampled_from([model.CREDENTIALS, model.STATE]), failures),
    st.tuples(
        st.builds("{}/{}".format, st.sampled_from(["rules", "rules", "password", "status"]), names),
        failures | st.just(model.SLOW),
    ),
)
# Without a pause, the operator sees a change together with the next one.
pauses = st.sampled_from([2.0, 2.0, 0.0])


class AccessControl(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.world = AccessWorld()

    def teardown(self):
        self.world.close()

    def pause(self, seconds):
        if seconds:
            self.world.run(seconds)

    @initialize(
        users=st.dictionaries(names, specs, min_size=2), acls=client_rules, allow_everyone=st.booleans()
    )
    def begin(self, users, acls, allow_everyone):
        self.world.set_authorization(allow_everyone=allow_everyone)
        self.world.set_client_rules(acls)
        for name, spec in users.items():
            self.world.apply(name, spec)
        self.world.converge()

    @rule(name=names, spec=specs, pause=pauses)
    def apply_user(self, name, spec, pause):
        self.world.apply(name, spec)
        self.pause(pause)

    @rule(name=names, acls=acls, pause=pauses)
    def change_acls(self, name, acls, pause):
        if name in self.world.users:
            self.apply_user(name, self.world.users[name].spec._replace(rules=acls, mistake=None), pause)

    @rule(name=names, spec=specs, mistake=st.sampled_from(model.MISTAKES), pause=pauses)
    def apply_invalid_user(self, name, spec, mistake, pause):
        self.apply_user(name, spec._replace(mistake=mistake), pause)

    @rule(name=names, pause=pauses)
    def delete_user(self, name, pause):
        if name in self.world.users:
            self.world.delete(name)
            self.pause(pause)

    @rule(name=names)
    def delete_password(self, name):
        self.world.delete_password(name)

    @rule(username=st.sampled_from(["bob", "admin"]))
    def create_client_user(self, username):
        self.world.create_client_user(username)

    @rule(
        acls=client_rules,
        damaged=st.sampled_from([None, "quotas", "operation", "resourceName", "principal", "host"]),
    )
    def set_client_rules(self, acls, damaged):
        self.world.set_client_rules(acls, damaged)

    # A stopped broker cannot learn of a Cluster that is created and deleted again before it starts.
    @precondition(lambda self: self.world.cluster_exists or self.world.broker is not None)
    @rule(
        allow_everyone=st.booleans(),
        enabled=st.sampled_from([True, True, True, False]),
        other_fields=st.sampled_from([{}, {"allowedNamespaces": 7}]),
    )
    def apply_cluster(self, allow_everyone, enabled, other_fields):
        self.world.set_authorization(allow_everyone=allow_everyone, enabled=enabled, **other_fields)

    @precondition(lambda self: self.world.cluster_exists)
    @rule(value=st.sampled_from(["simple", {"allowEveryoneIfNoAclFound": "false"}, {"superUsers": "alice"}]))
    def apply_invalid_cluster(self, value):
        self.world.break_authorization(value)

    @precondition(lambda self: self.world.cluster_exists)
    @rule()
    def delete_cluster(self):
        self.world.delete_cluster()
        self.world.run()

    @rule(new=st.lists(faults, min_size=1, max_size=3))
    def fail(self, new):
        for target, fault in new:
            self.world.fail(target, fault)

    @rule(fault=faults, changes=st.lists(st.tuples(names, st.none() | specs), min_size=2, max_size=3))
    def change_users_during_a_fault(self, fault, changes):
        """Reach in one step what needs a fault and several changes. None deletes a User."""
        self.world.fail(*fault)
        for name, spec in changes:
            if spec is None:
                self.delete_user(name, 0.0)
            else:
                self.apply_user(name, spec, 0.0)
        self.world.run()

    @rule(how=st.sampled_from(["stop", "restart", 1, 2, 3]))
    def disturb_operator(self, how):
        if isinstance(how, int) and self.world.operator is not None:
            self.world.crash_operator_after(how)
            return
        self.world.stop_operator()
        if how != "stop":
            self.world.start_operator()
            self.world.run()

    @rule(how=st.sampled_from(["restart", "empty volume", "stop"]))
    def disturb_broker(self, how):
        self.world.stop_broker()
        if how != "stop":
            self.world.start_broker(empty_volume=how == "empty volume")
            self.world.run()

    @rule()
    def converge(self):
        self.world.converge()


@pytest.fixture(autouse=True)
def _no_logs():
    logging.disable(logging.ERROR)
    yield
    logging.disable(logging.NOTSET)


def test_access_control_fails_closed():
    run_state_machine_as_test(
        AccessControl, settings=search.examples(1_000, in_slice=60, stateful_step_count=STEPS)
    )


def drop_invalid_users(monkeypatch):
    def drop(owner, user, stored, problem):
        return user_plans.Plan(owner, user, problem=problem)

    monkeypatch.setattr(user_plans, "_keep_last_valid", drop)


def end_the_pass_at_the_first_error(monkeypatch):
    run_pass = UserController._pass

    def fail(self, what, error):
        raise error

    async def run_until_error(self):
        try:
            return await run_pass(self)
        except Exception:  # noqa: BLE001 - a StoreError, or a group of them
            return True

    monkeypatch.setattr(Enforcement, "_failed", fail)
    monkeypatch.setattr(UserController, "_pass", run_until_error)


def disable_authorization_without_a_cluster(monkeypatch):
    def from_current_cluster(self):
        return self._view.cluster.authorization if self._view.cluster is not None else None

    monkeypatch.setattr(Access, "_settings", from_current_cluster)


@pytest.mark.parametrize(
    ("mutate", "violation"),
    [
        (drop_invalid_users, "access granted"),
        (end_the_pass_at_the_first_error, "revocation delayed"),
        (disable_authorization_without_a_cluster, "access granted"),
    ],
)
def test_the_search_finds_a_mutant(mutate, violation, monkeypatch):
    mutate(monkeypatch)
    until_first_failure = settings(
        max_examples=2_000, stateful_step_count=STEPS, phases=[Phase.generate], report_multiple_bugs=False
    )
    with pytest.raises(AssertionError, match=violation):
        run_state_machine_as_test(AccessControl, settings=until_first_failure)
