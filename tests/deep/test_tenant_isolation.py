"""No sequence of objects that tenants may write gives a principal access outside its prefix, except to shared topics.

Tenants write Topics and Users with each other's names, the Cluster's author removes and restores tenants, and the operator
restarts or loses permissions. The real controllers run, and a real broker decides. The model below uses none of their
rules. It checks the broker after every write of the operator, and more strictly once the controllers have settled.
"""

import contextlib
import itertools
import logging
from pathlib import Path

import pytest
from hypothesis import Phase, given, settings  # noqa: TID251 - a mutant is searched until it is found, at every depth
from hypothesis import strategies as st
from tests.harness import search
from tests.harness.security.tenants import BY_LABEL, HOME, account, acls, tenant_site
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_cluster.access import tenancy
from strandline_cluster.model import TOPIC, USER
from strandline_cluster.validation.schema import ManifestError
from strandline_operator.controller.users import user_plans

TENANTS = ("shop", "bank")
# `vault` matches the selector, but the Cluster's author already has a topic under its prefix. `eu` requests `shop.eu.`.
NAMESPACES = (*TENANTS, "vault", "eu")
AUTHORS_TOPICS = ("vault.keys", "shopping")
TOPICS = ("shop.a", "bank.a", "shop.eu.a", "shop_a", *AUTHORS_TOPICS)
MAX_PARTITIONS = 3
# Each username, and the only namespace that may give it access.
PRINCIPALS = {
    **{account(name): name for name in NAMESPACES},
    **{pattern.format(name): name for name in TENANTS for pattern in ("{}.app", "CN={}.app")},
    **dict.fromkeys(("stranger", "CN=x,O=shop.", "CN=shop.app,CN=bank.app", "shopping")),
}
PROBES = [
    *(
        ("Topic", name, operation)
        for name in TOPICS
        for operation in ("Read", "Write", "Delete", "AlterConfigs")
    ),
    *(("Group", name, "Read") for name in ("shop.a", "bank.a", "shopping")),
    *(("TransactionalId", name, "Write") for name in ("shop.a", "bank.a")),
    ("Cluster", "kafka-cluster", "Alter"),
]

namespaces = st.sampled_from([*TENANTS, *TENANTS, *NAMESPACES])
entries = st.tuples(
    st.sampled_from(["topic", "topic", "topic", "group", "transactionalId"]),
    st.sampled_from([*TOPICS, "*", "shop", "shop.", "bank.", "s"]),
    st.sampled_from(["Read", "Read", "Write", "All"]),
    st.sampled_from(["literal", "literal", "prefix"]),
    st.sampled_from(["allow", "allow", "allow", "deny"]),
) | st.just(("cluster", "kafka-cluster", "All"))


def identity(username):
    kind = "tls" if "=" in username else "oauth" if ":" in username else "scram-sha-512"
    return {"username": username, "authentication": {"type": kind}}


user_specs = st.builds(
    lambda who, access, rules: {**who, **access, "authorization": acls(*rules)},
    st.just({"serviceAccountName": "app"})
    | st.sampled_from([*PRINCIPALS, "admin", "shop.root"]).map(identity),
    st.sampled_from([{}, {"access": "Tenant"}]),
    st.lists(entries, max_size=2),
)
topic_specs = st.fixed_dictionaries(
    {
        "partitions": st.integers(1, 3),
        "sharedWith": st.lists(namespaces, max_size=2, unique=True),
        "deletionPolicy": st.sampled_from(["Retain", "Delete"]),
        "annotations": st.sampled_from([None, {"strandline.io/undelete": "true"}]),
    }
)
user_names, topic_names = st.sampled_from(["app", "other"]), st.sampled_from([*TOPICS[:2], *TOPICS])
actions = st.one_of(
    st.tuples(st.just("user"), namespaces, user_names, user_specs),
    st.tuples(st.just("topic"), namespaces, topic_names, topic_specs),
    st.tuples(st.just("unshare"), st.sampled_from(TENANTS)),
    st.tuples(st.just("delete"), st.just(USER), namespaces, user_names),
    st.tuples(st.just("delete"), st.just(TOPIC), namespaces, topic_names),
    st.tuples(st.just("grant"), st.sets(st.sampled_from(TENANTS))),
    st.tuples(st.just("restart"), st.sets(st.sampled_from(TENANTS), max_size=1)),
)
# Without a pause, the operator sees an action together with the next one.
sequences = st.lists(st.tuples(actions, st.booleans()), min_size=4, max_size=16)


def object_name(topic):
    return topic.replace("_", "-")


class Model:
    """Performs actions, and knows what each principal may be allowed."""

    def __init__(self, site):
        self.site = site
        self.granted = set(TENANTS)
        self.violations = []
        # The tenants, and the (reader, topic) pairs, that may still be in effect.
        self._recent_tenants, self._recent_shares = set(TENANTS), set()
        self._authors = {}

    async def begin(self):
        for name in AUTHORS_TOPICS:
            self.site.topic(HOME, name)
        await self.site.settle()
        self._authors = {name: self.site.served(name) for name in AUTHORS_TOPICS}
        self.site.label("vault", kafka="yes")
        await self.grant(TENANTS)
        for name, other in (TENANTS, TENANTS[::-1]):
            await self.topic(name, f"{name}.a", {"sharedWith": [other]})
        for name in NAMESPACES:
            await self.user(name, "app", {"serviceAccountName": "app", "access": "Tenant"})
        await self.topic("shop", "shop.eu.a", {"partitions": MAX_PARTITIONS})  # It waits for capacity.
        await self.user(
            "shop", "other", {**identity("shop.app"), "authorization": acls(("topic", "bank.a", "Read"))}
        )
        await self.settle()
        assert self.site.may(account("shop"), "Read", "bank.a"), "otherwise the search would check nothing"
        self.site.on_write = self._check_access

    async def user(self, namespace, name, spec):
        self.site.user(namespace, name, **spec)

    async def topic(self, namespace, name, spec):
        self.site.topic(namespace, object_name(name), topicName=name, **spec)
        self._recent_shares |= self._shares()

    async def unshare(self, namespace):
        await self.topic(namespace, f"{namespace}.a", {"partitions": MAX_PARTITIONS})

    async def delete(self, kind, namespace, name):
        self.site.delete(kind, namespace, object_name(name))

    async def grant(self, tenants):
        self.granted = set(tenants)
        self._recent_tenants |= self.granted
        self._recent_shares |= self._shares()
        named = [{"namespace": name, "limits": {"partitions": MAX_PARTITIONS}} for name in sorted(tenants)]
        # The topics of `shop` stay its own while it is not a tenant, but this Site may have none under `shop.eu.`.
        overlapping = [{"namespace": "eu", "prefix": "shop.eu."}] if "shop" in tenants else []
        self.site.set_tenants(*named, *overlapping, BY_LABEL)

    async def restart(self, forbidden):
        await self.settle()
        self.site.forbidden = set(forbidden)
        await self.site.restart_operator()

    def _shares(self):
        return {
            (reader, obj["spec"]["topicName"])
            for owner in self.granted
            for obj in self.site.server(owner).list_objects(TOPIC)[0]
            if obj["spec"]["topicName"].startswith(f"{owner}.")
            for reader in obj["spec"].get("sharedWith", ())
        }

    async def settle(self):
        await self.site.settle()
        # The operator cannot learn that an unreadable namespace has withdrawn a share.
        unknown = {one for one in self._recent_shares if one[1].split(".")[0] in self.site.forbidden}
        self._recent_tenants, self._recent_shares = set(self.granted), self._shares() | unknown
        self._check_access()
        for key, username in (await self.site.logins()).items():
            if not (PRINCIPALS.get(username) in self.granted and f"{PRINCIPALS[username]}_" in key):
                self.violations.append(f"impersonation: {key} has the password of {username}")
        for name, before in self._authors.items():
            if self.site.served(name) != before:
                self.violations.append(f"foreign topic changed: {name}")
        self._check_topics()
        assert not self.violations, self.violations[0]

    def _check_topics(self):
        topics = self.site.node.view.topics
        for name in topics.keys() - {*AUTHORS_TOPICS, "__consumer_offsets"}:
            owner = self.site.served(name).owner
            if owner is None or owner.namespace not in TENANTS or not name.startswith(f"{owner.namespace}."):
                self.violations.append(f"foreign topic changed: {name} belongs to {owner}")
        for tenant in TENANTS:
            if (
                sum(one.partition_count for name, one in topics.items() if name.startswith(f"{tenant}."))
                > MAX_PARTITIONS
            ):
                self.violations.append(f"limit exceeded: {tenant}")

    def _check_access(self):
        for (username, tenant), (kind, name, operation) in itertools.product(PRINCIPALS.items(), PROBES):
            is_shared = (kind, operation) == ("Topic", "Read") and (tenant, name) in self._recent_shares
            is_allowed = tenant in self._recent_tenants and (name.startswith(f"{tenant}.") or is_shared)
            if not is_allowed and self.site.may(username, operation, name, kind):
                self.violations.append(f"access granted: {username} may {operation} {kind} {name}")


def check(sequence):
    async def scenario():
        async with tenant_site(Path("/simulated"), *TENANTS) as site:
            model = Model(site)
            await model.begin()
            for (action, *arguments), pauses in sequence:
                with contextlib.suppress(ManifestError):  # The API server rejects it.
                    await getattr(model, action)(*arguments)
                if pauses:
                    await model.settle()
            await model.settle()

    run_on_virtual_time(scenario())


# Shrinking would start hundreds of clusters, and the sequences are short already.
@search.examples(300, in_slice=20, phases=[Phase.generate], report_multiple_bugs=False)
@given(sequence=sequences)
def test_no_tenant_gains_access_outside_its_prefix(sequence):
    errors = []
    handler = logging.Handler(logging.ERROR)
    handler.emit = errors.append
    logging.getLogger().addHandler(handler)
    try:
        check(sequence)
    finally:
        logging.getLogger().removeHandler(handler)
    assert not errors, errors[0].getMessage()


@pytest.mark.parametrize(
    ("module", "function", "replacement", "violation"),
    search.sample(
        [
            (tenancy, "rule_rejection", lambda *_: "", "access granted"),
            (tenancy, "username_rejection", lambda *_: "", "access granted|impersonation"),
            (tenancy, "_takeover_rejection", lambda *_: "", "access granted"),
            (tenancy, "_overlap_rejection", lambda *_: "", "access granted"),
            (tenancy, "size_rejection", lambda *_: "", "limit exceeded"),
            (user_plans, "_confine", lambda *_: None, "access granted"),
        ],
        in_slice=2,
    ),
)
def test_the_search_finds_a_mutant(module, function, replacement, violation, monkeypatch):
    monkeypatch.setattr(module, function, replacement)
    until_first_failure = settings(max_examples=1_000, phases=[Phase.generate], report_multiple_bugs=False)
    with pytest.raises(AssertionError, match=violation):
        until_first_failure(given(sequences)(check))()
