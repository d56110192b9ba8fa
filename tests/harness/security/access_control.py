"""The real users controller and a broker's real authorizer over one store with faults, on virtual time.

`AccessWorld` applies what a person would do, and compares the broker with a model after every write of the operator:

1. **No error grants access.** Whatever the broker allows, some valid state since the last convergence allowed. An invalid
   or conflicting User counts with its earlier valid specs.
2. **No error in one object delays the revocation of another.** A second after a change, every revocation is in effect
   unless a fault affects the object that it must be written to. A new operator must first read the ClusterState, because
   the Users may come from a backup (docs/design/cluster.md#access-control-fails-closed).
"""

import asyncio
import base64
import contextlib
import itertools
import random
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import NamedTuple

from tests.harness.operator.kubernetes.fake_api import FakeApi
from tests.virtual.loop import VirtualLoop
from tests.virtual.store import MemoryStore
from tests.virtual.store_server import StoreServer

from strandline_broker.api.authorization import READ_TOPIC, WRITE_TOPIC, Access
from strandline_broker.authentication.sasl import UserDirectory
from strandline_broker.security.users import DEFAULT_ITERATIONS, ScramMechanism, derive
from strandline_cluster.access.acl import AclRule, Operation, PatternType, Permission, ResourceType
from strandline_cluster.access.user_credentials import UserEntry, change_credentials, client_key
from strandline_cluster.model import (
    ACCESS_RULES,
    CLUSTER,
    CLUSTER_STATE,
    SECRET,
    USER,
    AccessRules,
    ClusterState,
    access_rules_name,
    new_object,
)
from strandline_cluster.stores.kubernetes_api import ApiRejection
from strandline_cluster.stores.store import Invalid, NotFound, Unavailable
from strandline_cluster.views.view import ClusterView
from strandline_operator.controller.users.controller import Connection, UserController
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.passwords import SecretPasswords, login_connection

NAME = "demo"
SECRETS = "/api/v1/namespaces/shop/secrets"
SCRAM = "scram-sha-512"
USERNAMES = ("alice", "bob", "admin", "CN=x")
TOPICS = ("orders", "salaries")
RIGHTS = {"Read": READ_TOPIC, "Write": WRITE_TOPIC}
CLIENT_PASSWORD = "chosen by a client"
CREDENTIALS, STATE = "credentials", "state"
"""Targets of faults. The others are `rules/<User>`, `password/<User>` and `status/<User>`."""
REJECTED, LOST, UNREADABLE, SLOW = "rejected", "lost response", "unreadable", "slow"
MISTAKES = ("host", "quota", "cluster name", "username", "malformed")
REVOCATION_DEADLINE_S = 1.0
RETRY_DEADLINE_S = 20.0
SLOW_S = 10.0


class Rule(NamedTuple):
    """An ACL on topics. A name that ends with a dash is a prefix without that dash."""

    name: str
    operation: str = "Read"
    allow: bool = True

    def matches(self, topic):
        return topic.startswith(self.name[:-1]) if self.name.endswith("-") else self.name in (topic, "*")

    def for_user(self, username):
        return AclRule(
            ResourceType.TOPIC,
            self.name.removesuffix("-"),
            f"User:{username}",
            Operation.parse(self.operation),
            Permission.ALLOW if self.allow else Permission.DENY,
            PatternType.PREFIXED if self.name.endswith("-") else PatternType.LITERAL,
        )

    def manifest(self):
        pattern = "prefix" if self.name.endswith("-") else "literal"
        resource = {"type": "topic", "name": self.name.removesuffix("-"), "patternType": pattern}
        return {
            "resource": resource,
            "operations": [self.operation],
            "type": "allow" if self.allow else "deny",
        }


class Spec(NamedTuple):
    username: str
    rules: tuple[Rule, ...] = ()
    authentication: str = SCRAM
    mistake: str | None = None

    def manifest(self):
        acls = [rule.manifest() for rule in self.rules]
        spec = {
            "clusterRef": {"name": NAME},
            "username": self.username,
            "authentication": {"type": self.authentication},
            "authorization": {"type": "simple", "acls": acls},
        }
        match self.mistake:
            case "host":
                acls.append({**Rule("orders").manifest(), "host": "10.0.0.0/8"})
            case "quota":
                spec["quotas"] = {"controllerMutationRate": 0}
            case "cluster name":
                acls.append({"resource": {"type": "cluster", "name": NAME}, "operations": ["Describe"]})
            case "username":
                spec |= {"username": "\u2168", "authentication": {"type": SCRAM}}
            case "malformed":
                del spec["authentication"]
        return spec


@dataclass(eq=False)
class Declaration:
    """One User object from its creation to its deletion.

    `versions` are the specs that may be in effect; None means no spec.
    """

    name: str
    uid: str
    spec: Spec
    versions: set = field(default_factory=lambda: {None})


class FaultyStore(MemoryStore):
    """The operator's client. Writes happen one at a time, and the model checks the broker after each."""

    def __init__(self, world):
        super().__init__(world.server)
        self._world = world
        self._lock = asyncio.Lock()

    async def get(self, kind, name):
        if self._fault(kind, name) == UNREADABLE:
            raise Unavailable("unreadable")
        if kind == CLUSTER_STATE:
            self._world.note_state_read()
        return await super().get(kind, name)

    async def create(self, kind, obj):
        return await self._write(kind, obj["metadata"]["name"], super().create, obj)

    async def patch_if(self, kind, name, **arguments):
        return await self._write(kind, name, super().patch_if, name, **arguments)

    async def delete_if(self, kind, name, **arguments):
        return await self._write(kind, name, super().delete_if, name, **arguments)

    def _fault(self, kind, name):
        targets = {SECRET: CREDENTIALS, CLUSTER_STATE: STATE, USER: f"status/{name}"}
        return self._world.faults.get(targets.get(kind) or f"rules/{name.rpartition('.')[2]}")

    async def _write(self, kind, name, write, *arguments, **keywords):
        fault = self._fault(kind, name)
        if fault == SLOW:
            await asyncio.sleep(SLOW_S)
        if fault not in (None, LOST):
            raise Invalid("rejected by a webhook")
        async with self._lock:
            result = await write(kind, *arguments, **keywords)
            await self._world.after_write()
        if fault == LOST:
            raise Unavailable("the response was lost")
        return result


class FaultyApi(FakeApi):
    """Holds the Secrets with the passwords."""

    def __init__(self, faults):
        super().__init__()
        self._faults = faults

    async def request(self, method, path, **arguments):
        for target, fault in list(self._faults.items()):
            name = target.removeprefix("password/")
            if name == target or not (
                path.endswith(f"/{name}") or f'"name":"{name}"'.encode() in arguments.get("body", b"")
            ):
                continue
            if fault == SLOW:
                await asyncio.sleep(SLOW_S)
            if fault == LOST and method != "GET":
                await super().request(method, path, **arguments)
                raise Unavailable("the response was lost")
            if fault == UNREADABLE or (fault != LOST and method != "GET"):
                raise ApiRejection(400, "BadRequest", "rejected by a webhook")
        return await super().request(method, path, **arguments)


def _connection(cluster):
    """Stand in for the status, in which the default listener gets its address."""
    written = login_connection(cluster) if "listeners" in cluster.spec else None
    return written or Connection("demo:9093", "SASL_SSL")


class AccessWorld:
    """Every method is one action. Time passes only in `run` and in the methods that say so."""

    def __init__(self, *, allow_everyone=True):
        self.loop = VirtualLoop(limit_s=1e9)
        self.server = StoreServer(
            random.Random(1), now_ms=lambda: 1_700_000_000_000 + int(1000 * self.loop.time())
        )
        self.faults = {}
        self.api = FaultyApi(self.faults)
        self.api.on_write = self._note_password
        self.users: dict[str, Declaration] = {}
        self.cluster_exists = False
        self.client_users = set()
        self.client_rules = ()
        self._passwords = {}
        self._holders = {}
        self._deleted = []
        self._states = set()
        self._violations = []
        self._due = 0.0
        self._has_read_state = False
        self._writes_until_crash = None
        self.operator = self.broker = None
        self._volume = b""
        self.server.create(CLUSTER_STATE, ClusterState(cluster=NAME).to_object())
        self.set_authorization(allow_everyone=allow_everyone)
        self.start_operator()
        self.start_broker()
        self._changed()

    def close(self):
        self.stop_operator()
        self.stop_broker()
        self.loop.close()

    # -- user actions --

    def apply(self, name, spec):
        uid = self._put(USER, name, spec.manifest())
        user = self.users.setdefault(name, Declaration(name, uid, spec))
        user.spec = spec
        if spec.mistake is None:
            user.versions.add(spec)
        self._changed()

    def delete(self, name):
        user = self.users.pop(name)
        self.server.delete_if(USER, name, user.uid, [])
        self.api.objects.pop(f"{SECRETS}/{name}", None)  # as the garbage collector does
        self._deleted.append(user)
        self._changed()

    def delete_password(self, name):
        self.api.objects.pop(f"{SECRETS}/{name}", None)

    def set_authorization(self, *, allow_everyone, enabled=True, **other_fields):
        """Change the Cluster, or create it again."""
        self._settings = (allow_everyone,) if enabled else None
        given = {"type": "simple", "superUsers": ["admin"], "allowEveryoneIfNoAclFound": allow_everyone}
        self._put(CLUSTER, NAME, {"authorization": given, **other_fields} if enabled else other_fields)
        self.cluster_exists = True
        self._changed()
        self.run(0.1)

    def break_authorization(self, value):
        self._put(CLUSTER, NAME, {"authorization": value})
        self.run(0.1)

    def delete_cluster(self):
        self.server.delete_if(CLUSTER, NAME, self.server.get(CLUSTER, NAME)["metadata"]["uid"], [])
        self.cluster_exists = False
        self._changed()

    def create_client_user(self, username):
        """Do what AlterUserScramCredentials does, which rejects a name that has a credential."""

        def decide(entries):
            if any(entry.name == username for entry in entries.values()):
                return {}
            self.client_users.add(username)
            credential = derive(
                ScramMechanism.SHA_512, CLIENT_PASSWORD, username.encode() * 8, DEFAULT_ITERATIONS
            )
            return {client_key(username): UserEntry(username, {"SCRAM-SHA-512": credential.to_mapping()})}

        self.run(1.0)
        self.loop.run_until_complete(change_credentials(MemoryStore(self.server), NAME, decide))
        self._changed()

    def set_client_rules(self, rules, damaged_field=None):
        """Store (username, rule) pairs as kafka-acls does. `damaged_field` is invalid in every rule."""
        self.client_rules = tuple(rules)
        part = AccessRules(NAME, "kafka-admin", tuple(rule.for_user(username) for username, rule in rules))
        spec = part.spec_object()
        if damaged_field == "quotas":
            spec["quotas"] = [{"user": "alice", "controllerMutationRate": 0}]
        elif damaged_field is not None:
            for rule in spec["rules"]:
                rule[damaged_field] = 7
        self._put(ACCESS_RULES, part.name, spec, labels=part.to_object()["metadata"]["labels"])
        self.run(0.1)

    def _put(self, kind, name, spec, labels=None):
        try:
            uid = self.server.get(kind, name)["metadata"]["uid"]
        except NotFound:
            obj = new_object(kind, name, spec, labels=labels)
            obj["metadata"]["namespace"] = "shop"
            return self.server.create(kind, obj)["metadata"]["uid"]
        self.server.patch_if(kind, name, uid, [], [{"op": "replace", "path": "/spec", "value": spec}], None)
        return uid

    # -- faults and restarts --

    def fail(self, target, fault):
        self.faults[target] = fault

    def heal(self):
        self.faults.clear()
        self._due = self.loop.time() + RETRY_DEADLINE_S

    def start_operator(self):
        keeper = UserController(
            FaultyStore(self),
            NAME,
            SecretPasswords(KubernetesClient(self.api)),
            _connection,
            now_ms=lambda: 1_700_000_000_000,
            rng=random.Random(2),
        )
        self.operator = self.loop.create_task(keeper.run())
        self._has_read_state = False
        self._changed()

    def note_state_read(self):
        if not self._has_read_state and STATE in self.faults:
            self._due = max(self._due, self.loop.time() + REVOCATION_DEADLINE_S)
        self._has_read_state = True

    def stop_operator(self):
        self._writes_until_crash = None
        if self.operator is not None:
            self._stop([self.operator])
            self.operator = None

    def crash_operator_after(self, writes):
        self._writes_until_crash = writes

    def start_broker(self, *, empty_volume=False):
        store = MemoryStore(self.server)
        view = ClusterView(store, NAME, rng=random.Random(3))
        access = Access(view, None, self.loop.time)
        if self._volume and not empty_volume:
            view.from_bytes(self._volume)
        logins = UserDirectory(
            None, store, view, bytes(32), None, lambda removed: None, access.enforce_denials
        )
        tasks = [self.loop.create_task(view.run()), self.loop.create_task(logins.follow_cluster())]
        self.loop.run_until_complete(asyncio.sleep(0.001))
        self.broker = SimpleNamespace(
            view=view, access=access, logins=logins, tasks=tasks, image=view.to_bytes(), version=view.version
        )

    def stop_broker(self):
        if self.broker is not None:
            self.loop.run_until_complete(asyncio.sleep(0.001))
            broker, self.broker = self.broker, None
            serialize_changes = broker.view.capture_changes(broker.view.changed_since(broker.version))
            self._volume = broker.image + serialize_changes()
            self._stop(broker.tasks)

    def restart_broker(self, *, empty_volume=False):
        self.stop_broker()
        self.start_broker(empty_volume=empty_volume)

    def _stop(self, tasks):
        for task in tasks:
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                self.loop.run_until_complete(task)

    # -- time --

    def run(self, seconds=2.0):
        """Let time pass, and raise AssertionError if an invariant was violated."""
        self.loop.run_until_complete(asyncio.sleep(seconds))
        if self.operator is not None and self.operator.done():
            self.stop_operator()  # raises the operator's exception, unless the crash was planned
        self._check()
        assert not self._violations, self._violations[0]

    def converge(self):
        """End all faults and wait. From then on, only the current state justifies access."""
        self.heal()
        self._writes_until_crash = None
        self.run(0.1)
        if self.operator is None:
            self.start_operator()
        self.run(90.0)
        if not self.cluster_exists:
            return
        for user in self.users.values():
            if user.spec.mistake is None and self.ready(user.name).startswith("True"):
                user.versions = {user.spec}
                self._assert_in_effect(user)
        for user in self.users.values():
            is_valid = user.spec.mistake is None and not self._is_contested(user)
            assert not is_valid or self.ready(user.name).startswith("True"), self.ready(user.name)
        self._states.clear()
        self._deleted.clear()
        self._changed()
        self.run(0.1)

    async def after_write(self):
        await asyncio.sleep(0.001)  # the broker sees the write
        self._check()
        if self._writes_until_crash is not None:
            self._writes_until_crash -= 1
            if self._writes_until_crash <= 0:
                self._writes_until_crash = None
                self.operator.cancel()
                await asyncio.sleep(1.0)

    # -- queries of the broker and the store --

    def allows(self, username, operation, topic):
        connection = SimpleNamespace(
            permissions=None,
            principal=f"User:{username}",
            peer=("10.0.0.1", 1),
            listener=SimpleNamespace(internal=False),
        )
        return self.broker.access.may(connection, RIGHTS[operation], topic)

    def password_holder(self, username):
        """Return whose password the broker accepts for a name: the UID of a User, "client", or None."""
        found = self.broker.logins.current.find(username, ScramMechanism.SHA_512)
        if not found.known:
            return None
        credential = found.credential
        if credential.salt not in self._holders:
            candidates = [(CLIENT_PASSWORD, "client"), *self._passwords.items()]
            self._holders[credential.salt] = next(
                uid for text, uid in reversed(candidates) if credential.verifies(text)
            )
        return self._holders[credential.salt]

    def ready(self, name):
        """Return the Ready condition of a User as text."""
        conditions = (self.server.get(USER, name).get("status") or {}).get("conditions") or [None]
        return "{status} {reason}: {message}".format(**conditions[0]) if conditions[0] else ""

    def stored_rules(self, name):
        try:
            return set(
                AccessRules.from_object(
                    self.server.get(ACCESS_RULES, access_rules_name(NAME, f"User/{name}"))
                ).rules
            )
        except NotFound:
            return set()

    def _note_password(self, path, secret):
        password = base64.b64decode(secret["data"]["password"]).decode()
        self._passwords[password] = secret["metadata"]["ownerReferences"][0]["uid"]

    # -- the model --

    def _is_contested(self, user):
        """Return whether another User or a client may have the username, so that the operator may report a conflict."""
        others = {
            spec.username
            for other in self.users.values()
            if other is not user
            for spec in other.versions
            if spec
        }
        return user.spec.username in others | self.client_users

    def _changed(self):
        self._due = max(self._due, self.loop.time() + REVOCATION_DEADLINE_S)
        choices = []
        for user in self.users.values():
            applies = self.cluster_exists and user.spec.mistake is None and not self._is_contested(user)
            choices.append([(user.uid, spec) for spec in ([user.spec] if applies else user.versions)])
        self._states.update(tuple(one for one in state if one[1]) for state in itertools.product(*choices))

    def _decision(self, state, username, operation, topic):
        """Return "open" if no rule protects the topic, and otherwise whether the rules allow the operation."""
        if self._settings is None or username == "admin":
            return "open"
        rules = [*self.client_rules, *((spec.username, rule) for _, spec in state for rule in spec.rules)]
        rules = [(name, rule) for name, rule in rules if rule.matches(topic)]
        if not rules:
            return "open" if self._settings[0] else False
        found = {
            rule.allow for name, rule in rules if name in (username, "*") and rule.operation == operation
        }
        return found == {True}

    def _check(self):
        if self.broker is None:
            return
        for username in (*USERNAMES, "stranger"):
            self._check_access(username)
        if self.operator is not None and not self.operator.cancelling() and self.loop.time() >= self._due:
            self._check_revocations()

    def _check_access(self, username):
        holder = self.password_holder(username)
        if username in self.client_users and holder not in ("client", None):
            self._violations.append(f"takeover: a User replaced the password of {username}")
        logins = [
            state
            for state in self._states
            if any(
                (uid, spec.username, spec.authentication) == (holder, username, SCRAM) for uid, spec in state
            )
        ]
        has_user_password = holder not in (None, "client")
        if has_user_password and not logins:
            self._violations.append(f"access granted: {username} can authenticate")
        for operation, topic in itertools.product(RIGHTS, TOPICS):
            if not self.allows(username, operation, topic):
                continue
            decisions = {state: self._decision(state, username, operation, topic) for state in self._states}
            states = logins if has_user_password else self._states
            if "open" not in decisions.values() and not any(decisions[state] for state in states):
                self._violations.append(f"access granted: {username} may {operation} {topic}")

    def _check_revocations(self):
        """Check deleted Users, and the Users whose spec must be in effect."""
        if not self._has_read_state and STATE in self.faults:
            return
        expected = {user.name: set() for user in self._deleted if user.name not in self.users}
        logins = dict.fromkeys(user.uid for user in self._deleted)
        for user in self.users.values():
            if self.cluster_exists and user.spec.mistake is None and not self._is_contested(user):
                expected[user.name] = {rule.for_user(user.spec.username) for rule in user.spec.rules}
                logins[user.uid] = user.spec.username if user.spec.authentication == SCRAM else None
        for name, wanted in expected.items():
            difference = {(rule in wanted, rule.permission) for rule in wanted ^ self.stored_rules(name)}
            if f"rules/{name}" not in self.faults and difference & {
                (True, Permission.DENY),
                (False, Permission.ALLOW),
            }:
                self._violations.append(f"revocation delayed: the ACLs of User {name}")
        if CREDENTIALS not in self.faults and STATE not in self.faults:
            for username in USERNAMES:
                if logins.get(self.password_holder(username), username) != username:
                    self._violations.append(f"revocation delayed: the password of {username}")

    def _assert_in_effect(self, user):
        spec = user.spec
        assert self.stored_rules(user.name) == {rule.for_user(spec.username) for rule in spec.rules}
        if self.broker is not None and spec.authentication == SCRAM:
            assert self.password_holder(spec.username) == user.uid
