"""The users controller: it gives each User a password, a SCRAM credential, and its ACLs, quota and group configs.

A *pass* is one reconciliation of all Users of a Cluster. The Users are handled together, because their usernames and
groups may conflict. A *plan* is what one User should have, and to *enforce* the plans is to store them where brokers
read them: in AccessRules objects and in the credentials Secret.

`UserController` is level-triggered. It runs a pass when a User or the Cluster changes, after a failure, and once a minute.
It also runs one when another writer deletes or edits a User's AccessRules or the credentials Secret.
`user_plans` and `group_plans` make the decisions, `user_writes` stores them, and `user_passwords` handles the passwords.

Passwords and statuses take one request per User. A change that arrives during those requests is enforced at once, so that a
revocation never waits for them.

Users of tenants and of the namespaces in `allowedNamespaces` may belong to the Cluster, too. Their passwords and statuses
stay in their namespaces, and what brokers need is stored in the Cluster's namespace.
"""

import asyncio
import contextlib
import dataclasses
import logging
import random
from collections import Counter
from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping
from typing import Any, Final, NamedTuple

from strandline_cluster.access.tenancy import Confinement
from strandline_cluster.access.user_credentials import credentials_secret_name
from strandline_cluster.model import (
    ACCESS_RULES,
    CLUSTER,
    MALFORMED,
    USER,
    AccessRules,
    Cluster,
    ClusterState,
    Recovery,
    RecoveryPhase,
    User,
    is_object_name,
)
from strandline_cluster.model.cluster import ADMIN_USERNAME
from strandline_cluster.reports.reasons import Listing, Reason
from strandline_cluster.stores.store import ClusterStore, Conflict, NotFound, Operation, StoreError
from strandline_cluster.validation.quantity import parse_time_ms
from strandline_cluster.views.cache import Change, ClusterCache
from strandline_cluster.views.view import ClusterView
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.rollback.lost_access import AccessMemory
from strandline_operator.controller.rollback.user_hold import UserHold
from strandline_operator.controller.runtime.work_queue import Key, Result, WorkQueue
from strandline_operator.controller.status.conditions import (
    Problem,
    conditions,
    internal_error,
    is_rejected_as_outsider,
)
from strandline_operator.controller.users.administrator import cluster_problem, generated_administrator
from strandline_operator.controller.users.last_valid import STATUS_FIELD, LastValid
from strandline_operator.controller.users.renames import is_reported_as_waiting
from strandline_operator.controller.users.user_passwords import (
    SCRAM_SHA_256,
    Connection,
    Login,
    Passwords,
    password_location,
    sync_password,
)
from strandline_operator.controller.users.user_plans import (
    MANAGED_BY,
    Declared,
    Plan,
    key_of,
    may_issue_credential,
    store_problem,
)
from strandline_operator.controller.users.user_writes import (
    Enforcement,
    for_each,
    in_background,
    is_done_before,
)

logger = logging.getLogger(__name__)

RESYNC_S: Final = 60.0
"""The time between passes when nothing changes."""
_CREDENTIALS_CHECK_S: Final = 5.0
"""How often the credentials Secret is polled for changes by other writers."""
_MAX_RETRY_S: Final = 15.0
"""The longest wait before a failed pass is retried."""
# Secrets are not watched, and the Secret with a password often arrives shortly after its new User.
_SOURCE_EXPECTED_MS: Final = 300_000
# How long a pass waits for the first list of Users in newly allowed namespaces.
_FIRST_LIST_TIMEOUT_S: Final = 2.0
# The rejected Users of one namespace that get a new status in one pass. More would delay other tenants' passwords.
_REJECTIONS_PER_PASS: Final = 50
# No User object can have this name, so the key is the administrator's alone.
_ADMINISTRATOR_KEY: Final = key_of(ADMIN_USERNAME)
ReportDifferences = Callable[[int, tuple[str, ...] | None], None]


class _WatchedNamespace(NamedTuple):
    """Another namespace whose Users may belong to the Cluster."""

    store: ClusterStore
    view: ClusterView
    watch_task: asyncio.Task[None]
    """The task that keeps `view` up to date."""


class UserController:
    """Reconciles the Users of one Cluster. `run` needs its own task."""

    def __init__(
        self,
        store: ClusterStore,
        cluster: str,
        passwords: Passwords,
        connection: Callable[[Cluster], Connection | None],
        *,
        now_ms: Callable[[], int],
        rng: random.Random,
        open_store: Callable[[str], ClusterStore] | None = None,
        dismiss: Callable[[str], None] = lambda _: None,
        notify: Callable[[Notice], None] = lambda _: None,
    ) -> None:
        """Use `connection` to learn how clients with a password connect. It returns None if they cannot.

        `open_store` opens the store of another namespace, if the platform has namespaces. `dismiss` is called with a
        namespace whose Users no longer belong to the Cluster. `notify` records an Event.
        """
        self._open_store = open_store
        self._notify = notify
        self._dismiss = dismiss
        self._other_namespaces: dict[str, _WatchedNamespace] = {}
        # Whether the snapshot behind `_latest` was complete.
        self._knows_all_users = False
        # The last known value of `spec.allowedNamespaces`.
        self._trusted_namespaces: frozenset[str] = frozenset()
        # None until the Cluster's controller has reported the tenants.
        self._confinements: Mapping[str, Confinement] | None = None
        self._store = store
        self._cluster = cluster
        self._passwords = passwords
        self._connection = connection
        self._now_ms = now_ms
        self._rng = rng
        # Usernames and ACLs are decided for all Users together, so the Cluster has one key.
        self._queue = WorkQueue(lambda: asyncio.get_running_loop().time(), rng, max_retry_s=_MAX_RETRY_S)
        # Means that something changed since the last enforcement began. `request_pass` sets the event, and `_enforce`
        # clears it. `_while_enforcing` waits for it, so that a change is enforced at once even during a slow pass.
        self._wake = asyncio.Event()
        self.view = ClusterView(store, cluster, kinds=(CLUSTER, USER, ACCESS_RULES), rng=rng)
        self.view.on_change(self._on_change)
        self._memory = AccessMemory(cluster)
        # The most recent attempt to store the Users' plans.
        self._latest = Enforcement(store, cluster)
        # The last known recovery, or None before the ClusterState was first read.
        self._recovery: Recovery | None = None
        # The version of the credentials Secret that the operator or a broker last announced in the ClusterState.
        self._announced_version = ""
        self._hold: UserHold | None = None
        self._report_differences: ReportDifferences = lambda era, differences: None
        self.report_administrator: Callable[[Problem | None], None] = lambda problem: None
        """Receives the problem of the generated administrator after each pass, for the Cluster's status."""

    def follow_recoveries(self, view: ClusterView, report: ReportDifferences) -> None:
        """Run a pass when the recovery in a view of the ClusterState changes, and report the differences of each hold."""

        def on_change(change: Change) -> None:
            if not isinstance(change.new, ClusterState):
                return
            self._announced_version = change.new.users_version
            if change.new.recovery != self._recovery:
                self._recovery = change.new.recovery
                self.request_pass()

        self._report_differences = report
        view.on_change(on_change)

    def request_pass(self) -> None:
        """Run a pass soon, because the address for clients may have changed."""
        self._wake.set()
        self._queue.add(Key(USER, "", self._cluster))

    def objects(self) -> list[User]:
        """Return the Cluster's Users in all watched namespaces."""
        home = self.view.cluster.meta.namespace if self.view.cluster is not None else ""
        views = (self.view, *(other.view for other in self._other_namespaces.values()))
        users = [user for view in views for user in view.users()]
        if not home:
            return users
        return [user for user in users if user.cluster_namespace == home]

    def confine(self, confinements: Mapping[str, Confinement]) -> None:
        """Set the tenants whose Users belong to the Cluster, by namespace."""
        if confinements != self._confinements:
            self._confinements = confinements
            self.request_pass()

    def _on_change(self, change: Change) -> None:
        old, new = change.old, change.new
        if change.kind == ACCESS_RULES:
            is_lost = new is None and isinstance(old, AccessRules) and self._memory.note_deleted_rules(old)
            if is_lost or self._departs_from_plan(change):
                self._queue.add(Key(USER, "", self._cluster))
            return
        # `outsiders` may reject a User from a stale view. That changes only the status, which a pass must correct.
        is_rejected = isinstance(new, User) and is_rejected_as_outsider(new.status)
        if change.substantial or is_rejected or self._changes_connection(change):
            self.request_pass()

    def _changes_connection(self, change: Change) -> bool:
        """Return whether a change of the Cluster affects how clients with a password connect, or who is a super user."""
        if not isinstance(change.old, Cluster) or not isinstance(change.new, Cluster):
            return False
        if change.old.enforced_authorization != change.new.enforced_authorization:
            return True
        return self._connection_of(change.old) != self._connection_of(change.new)

    def _departs_from_plan(self, change: Change) -> bool:
        """Return whether a User's AccessRules were deleted or edited. The controller's own writes need no further pass."""
        old, new = change.old, change.new
        if not isinstance(old, AccessRules) or not old.managed_by.startswith(MANAGED_BY):
            return False
        plan = self._latest.plans.get(key_of(old.managed_by.removeprefix(MANAGED_BY)))
        stored = (new.rules, new.quotas) if isinstance(new, AccessRules) else ((), ())
        if plan is None or stored != (plan.rules, plan.quotas):
            return True
        # An outdated CRD drops the groups from every write, so only a change of the stored groups needs a pass.
        groups = new.groups if isinstance(new, AccessRules) else ()
        return groups not in (old.groups, plan.groups)

    async def _check_credentials(self) -> None:
        """Poll the credentials Secret until cancelled, and request a pass if another writer has changed the Secret.

        The operator may not watch Secrets. When the operator or a broker writes this Secret, it announces the new
        version in the ClusterState. Any other version means that the Secret was edited or deleted from outside.
        """
        reader = self._passwords.secret_reader
        if reader is None:
            return
        name = credentials_secret_name(self._cluster)
        # The last pair of differing versions that caused a pass. The same pair causes no second one.
        handled = None
        while True:
            await asyncio.sleep(_CREDENTIALS_CHECK_S)
            cluster, announced = self.view.cluster, self._announced_version
            if cluster is None or not announced:
                continue
            if not any(plan.login for plan in self._latest.plans.values()):
                continue  # No User has a credential.
            try:
                version = await reader.version(cluster.meta.namespace, name)
            except StoreError:
                continue  # The next pass reads the Secret too, and reports the error.
            if version != announced and (version, announced) != handled:
                handled = version, announced
                self.request_pass()

    async def run(self) -> None:
        """Reconcile the Users until cancelled. Never raises because of the store."""
        watch_task = asyncio.create_task(self.view.run())
        check_task = asyncio.create_task(self._check_credentials())
        self.request_pass()
        try:
            await self._queue.run(self._reconcile)
        finally:
            tasks = [watch_task, check_task, *(other.watch_task for other in self._other_namespaces.values())]
            self._other_namespaces.clear()
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _reconcile(self, _: Key) -> Result:
        await self.view.wait_until(lambda view: view.follows(USER) and view.follows(CLUSTER))
        self._queue.drain(0)  # This pass covers the changes that arrived during the wait.
        needs_retry = await self._pass()
        return Result(retry=needs_retry, requeue_after_s=RESYNC_S)

    async def _pass(self) -> bool:
        """Reconcile all Users once, and return whether a retry is needed.

        The pass first stores revocations and ACLs. It then reads or generates the passwords, stores the credentials, and
        finally writes the statuses. Passwords and statuses are slow, so `_while_enforcing` may enforce newer plans
        meanwhile, which replaces `self._latest`. `first` is the enforcement for which the passwords were read, and
        `latest` is the one in effect afterwards. Only a User that is the same in both gets its credential and status
        from this pass.
        """
        cluster = await self._enforce()
        first = self._latest
        if cluster is None:
            return first.needs_retry
        keys = [key for key, plan in first.plans.items() if may_issue_credential(plan, key, first.stored)]
        logins = await self._while_enforcing(self._logins(first, keys, cluster))
        # A User may have been changed or deleted while its password was read.
        latest = self._latest
        unchanged_plans = {
            key: plan for key, plan in latest.plans.items() if _is_unchanged(first.plans.get(key), plan)
        }
        credentials = {
            key: login.credential
            for key, login in logins.items()
            if key in unchanged_plans and may_issue_credential(unchanged_plans[key], key, latest.stored)
        }
        await latest.store_credentials(credentials)

        is_recovered = latest.recovery is not None and latest.recovery.phase is RecoveryPhase.DONE
        if self._knows_all_users and is_recovered:
            await self._passwords.keep_only(_password_holders(latest.plans.values()))
        problems = {key: login.problem for key, login in logins.items() if login.problem is not None}
        needs_retry = any(self._may_end_soon(problem, first.plans[key]) for key, problem in problems.items())
        problems = first.problems | problems | latest.problems

        administrator = unchanged_plans.pop(_ADMINISTRATOR_KEY, None)
        self.report_administrator(_administrator_problem(administrator, problems.get(_ADMINISTRATOR_KEY)))
        due = _due_reports(unchanged_plans)
        reported = await self._while_enforcing(
            for_each(due, lambda key: self._report(unchanged_plans[key], problems.get(key)))
        )
        are_all_reported = all(reported.values())
        if len(due) < len(unchanged_plans) and are_all_reported:
            self.request_pass()  # The next pass writes the statuses that exceeded this pass's limit.
        return needs_retry or latest.needs_retry or not are_all_reported

    def _may_end_soon(self, problem: Problem, plan: Plan) -> bool:
        """Return whether a problem with a password is worth a retry before the next regular pass."""
        if problem.reason is Reason.SECRET_NOT_FOUND and plan.user is not None:
            return self._now_ms() - parse_time_ms(plan.user.meta.creation_timestamp) < _SOURCE_EXPECTED_MS
        return problem.reason is Reason.APPLYING

    async def _enforce(self) -> Cluster | None:
        """Store revocations and ACLs. Return the Cluster, or None if it is missing or being deleted.

        Without a Cluster, only revocations are stored. The method clears `_wake` before it reads the Users, so that any
        later change sets the event again. It leaves its plans and results in `self._latest`.
        """
        self._wake.clear()
        cluster = self.view.cluster
        declared = await self._read_declared(cluster)
        self._knows_all_users = declared.is_complete
        if cluster is not None and cluster.meta.deletion_timestamp is not None:
            cluster = None
        previous = self._latest.plans
        self._latest = Enforcement(self._store, self._cluster, self._wake, self._recovery, self._memory)
        await self._latest.run(declared, revoke_only=cluster is None, hold=self._hold, previous=previous)
        if cluster is not None:
            await self._latest.report_losses(cluster)
        for notice in self._latest.notices:
            self._notify(notice)
        if self._recovery is None:
            self._recovery = self._latest.recovery
        await self._follow_hold(self._latest)
        return cluster

    async def _read_declared(self, cluster: Cluster | None) -> Declared:
        """Watch the namespaces that the Cluster accepts now, and return a snapshot of their Users."""
        allowed = _allowed_namespaces(cluster)
        if allowed is not None:
            self._trusted_namespaces = allowed
        known_confinements = self._known_confinements(cluster)
        awaits_tenants = known_confinements is None
        confinements = known_confinements if known_confinements is not None else {}
        await self._follow_others(self._trusted_namespaces | confinements.keys())

        views = {"": self.view}
        views |= {namespace: other.view for namespace, other in self._other_namespaces.items()}
        knows_namespaces = allowed is not None and not awaits_tenants
        declared = declared_users(views, self._cluster_namespace(), all_namespaces=knows_namespaces)
        # The last version counts, so that the password outlasts a Cluster that cannot be read for a moment.
        last_cluster = self.view.last_cluster
        administrator = generated_administrator(last_cluster) if last_cluster is not None else None
        generated = {ADMIN_USERNAME: administrator} if administrator is not None else {}
        return declared._replace(
            users={**declared.users, **generated},
            confinements=confinements,
            awaits_tenants=awaits_tenants,
            authorization=cluster.enforced_authorization if cluster is not None else None,
        )

    def _known_confinements(self, cluster: Cluster | None) -> Mapping[str, Confinement] | None:
        """Return the tenants by namespace, or None if they are not known yet."""
        # During a recovery, the recorded tenants apply even if the restored Cluster has none.
        is_recovering = self._recovery is not None and self._recovery.phase is not RecoveryPhase.DONE
        if cluster is not None and not cluster.spec.get("tenants") and not is_recovering:
            return {}
        return self._confinements

    def _cluster_namespace(self) -> str | None:
        """Return the Cluster's namespace, or None if it is unknown or the platform has no namespaces."""
        cluster = self.view.last_cluster
        if cluster is None or self._open_store is None:
            return None
        return cluster.meta.namespace or None

    async def _follow_hold(self, enforcement: Enforcement) -> None:
        """List the Users when a hold begins, because a watch may have missed the restore. Then report the differences."""
        recovery = enforcement.recovery
        if recovery is None or not recovery.is_held:
            self._hold = None
        elif self._hold is not None and self._hold.era == recovery.era:
            self._report_differences(recovery.era, enforcement.differences if self._knows_all_users else None)
        else:
            # The next pass watches the other namespaces again, and so starts with new lists.
            while self._other_namespaces:
                _, other = self._other_namespaces.popitem()
                other.watch_task.cancel()
            is_refreshed = await self.view.refresh(CLUSTER) and await self.view.refresh(USER)
            if is_refreshed:
                self._hold = UserHold(recovery.era)
            self._queue.add(Key(USER, "", self._cluster))

    async def _while_enforcing[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Return the result of `work`, and enforce every change that arrives in the meantime."""
        async with in_background(work) as working:
            while not await is_done_before(working, self._wake):
                await self._enforce()
            return working.result()

    async def _follow_others(self, allowed: Collection[str]) -> None:
        """Watch the Users of exactly these other namespaces."""
        if self._open_store is None:
            return
        for namespace in [name for name in self._other_namespaces if name not in allowed]:
            self._other_namespaces.pop(namespace).watch_task.cancel()
            self._dismiss(namespace)
        added = sorted(name for name in allowed if name not in self._other_namespaces)
        for namespace in added:
            store = self._open_store(namespace)
            view = ClusterView(store, self._cluster, kinds=(USER,), rng=self._rng)
            view.on_change(self._on_change)
            self._other_namespaces[namespace] = _WatchedNamespace(
                store, view, asyncio.create_task(self._follow(view))
            )
        # Tenants are not awaited, because one that cannot be listed must not delay the revocations of others.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_FIRST_LIST_TIMEOUT_S):
                for namespace in self._trusted_namespaces.intersection(added):
                    await self._other_namespaces[namespace].view.wait_until(lambda view: view.knows(USER))

    async def _follow(self, view: ClusterView) -> None:
        async with in_background(view.run()) as running:
            await view.wait_fresh()
            self.request_pass()  # An empty list causes no change, but shows that stored Users were deleted.
            await running

    def _connection_of(self, cluster: Cluster) -> Connection | Problem:
        """Return how clients with a password connect, or why they cannot."""
        try:
            connection = self._connection(cluster)
        except MALFORMED as error:
            message = f"spec.listeners of Cluster {self._cluster} is invalid ({error!r}): correct it"
            return Problem(Reason.NO_LISTENER, message)
        if connection is None:
            message = f"Cluster {self._cluster} has no listener for passwords: {self._passwords.advice}"
            return Problem(Reason.NO_LISTENER, message)
        if not connection.bootstrap:
            return Problem(
                Reason.CREATING,
                "waiting for the address of the listener for passwords",
                listing=Listing.OWN_CONDITION,
            )
        return connection

    async def _logins(self, enforcement: Enforcement, keys: list[str], cluster: Cluster) -> dict[str, Login]:
        connection = self._connection_of(cluster)
        if keys and isinstance(connection, Connection) and connection.tls_secret:
            connection = await self._with_ca(connection, cluster.meta.namespace)
        return await for_each(keys, lambda key: self._login(enforcement, key, connection))

    async def _with_ca(self, connection: Connection, namespace: str) -> Connection:
        """Return the connection with its CA certificate, or with an `obstacle` that says why the certificate is missing."""
        place = f"Secret {connection.tls_secret}"
        try:
            certificate = await self._passwords.ca_certificate(namespace, connection.tls_secret)
        except StoreError as error:
            return connection._replace(obstacle=store_problem(place, error))
        if connection.needs_ca and not certificate:
            message = f"waiting for the certificate in {place}; see the status of Cluster {self._cluster}"
            return connection._replace(
                obstacle=Problem(Reason.APPLYING, message, listing=Listing.OWN_CONDITION)
            )
        if certificate is None:
            message = f"waiting for the certificate in {place}; create that Secret in namespace {namespace}"
            return connection._replace(obstacle=Problem(Reason.SECRET_NOT_FOUND, message))
        return connection._replace(ca_certificate=certificate)

    async def _login(self, enforcement: Enforcement, key: str, connection: Connection | Problem) -> Login:
        """Bring one User's password up to date, and return its credential and any problem.

        `connection` is a `Problem` if clients with a password cannot connect. The User then gets no first credential,
        but an existing credential still follows its password.
        """
        plan = enforcement.plans[key]
        assert plan.user is not None, "only an existing User may have a credential"
        current = enforcement.stored.credential_of(key, plan.user.uid)
        listener_problem = None
        if isinstance(connection, Problem):
            if current is None:
                return Login(None, connection)
            # Brokers may still accept logins, so a revoked or replaced password must not wait for the listener.
            listener_problem = connection
            has_sha_256 = SCRAM_SHA_256 in current.credentials
            connection = Connection("", "", obstacle=listener_problem, offers_sha_256=has_sha_256)
        user = dataclasses.replace(plan.user, username=plan.login or plan.user.username)
        try:
            login = await sync_password(self._passwords, user, connection, current)
        except Exception as error:
            logger.exception("cannot reconcile the password of User %s", plan.owner)
            return Login(current, internal_error(error))
        return Login(login.credential, listener_problem or login.problem)

    async def _report(self, plan: Plan, problem: Problem | None) -> bool:
        """Write the status of a User. Return False if the write failed."""
        user = plan.user
        # The status shows one problem, and a problem of the spec takes precedence.
        problem = plan.problem or problem or plan.group_problem
        assert user is not None, "deleted Users have no status"
        is_transient = problem is not None and problem.reason is Reason.APPLYING
        is_observed = user.status.get("observedGeneration") == user.meta.generation
        if is_transient and is_observed and not is_reported_as_waiting(user):
            return True  # one failed request does not make a working User unready
        location = password_location(self._passwords, user, has_problem=problem is not None)
        ready = f"{user.username} may log in; {location}" if user.has_password else "in effect"
        other = self._other_namespaces.get(user.meta.namespace)
        store = other.store if other is not None else self._store
        try:
            await write_status(
                store, user, problem, ready_message=ready, now_ms=self._now_ms(), last_valid=plan.last_valid
            )
        except (StoreError, *MALFORMED) as error:
            logger.warning("the status of User %s was not written and will be retried: %s", plan.owner, error)
            return False
        return True


def declared_users(
    views: Mapping[str, ClusterCache], cluster_namespace: str | None, *, all_namespaces: bool
) -> Declared:
    """Return the Users in views by namespace, where the empty string is the Cluster's namespace.

    `cluster_namespace` is None if it is not known. `all_namespaces` means that Users of any other namespace do not belong
    to the Cluster; otherwise they are unknown.
    """
    users: dict[str, User] = {}
    malformed: dict[str, str] = {}
    for namespace, view in views.items():
        prefix = f"{namespace}/" if namespace else ""
        malformed |= {key_of(f"{prefix}{name}"): uid for name, uid in view.malformed(USER).items()}
        for user in view.users():
            belongs = cluster_namespace in (None, user.cluster_namespace)
            if belongs and user.meta.deletion_timestamp is None and user.name not in view.malformed(USER):
                users[f"{prefix}{user.name}"] = user
    listed = frozenset(namespace for namespace, view in views.items() if view.knows(USER))
    return Declared(users, malformed, listed, frozenset(views.keys() - listed), all_namespaces)


def _allowed_namespaces(cluster: Cluster | None) -> frozenset[str] | None:
    """Return the other namespaces of a Cluster, or None if a missing Cluster or an invalid value leaves them unknown."""
    if cluster is None:
        return None
    given = cluster.spec.get("allowedNamespaces") or []
    if isinstance(given, list) and all(isinstance(name, str) and is_object_name(name) for name in given):
        return cluster.allowed_namespaces
    logger.error(
        "spec.allowedNamespaces of Cluster %s is ignored: it must be a list of namespaces", cluster.name
    )
    return None


def _administrator_problem(plan: Plan | None, problem: Problem | None) -> Problem | None:
    if plan is None or plan.user is None:
        return None
    return cluster_problem(plan.user, plan.problem or problem)


def _is_unchanged(before: Plan | None, now: Plan) -> bool:
    if before is None or before.user is None or now.user is None:
        return False
    is_same_user = before.user.uid == now.user.uid
    is_same_spec = before.user.meta.generation == now.user.meta.generation
    return is_same_user and is_same_spec and before.login == now.login


def _due_reports(plans: Mapping[str, Plan]) -> list[str]:
    """Return the keys of the Users whose status may be written in this pass.

    A namespace with many newly rejected Users gets only `_REJECTIONS_PER_PASS` of these statuses in one pass, because
    each status takes a request. The other Users follow in later passes.
    """
    rejections: Counter[str] = Counter()
    due = []
    for key, plan in plans.items():
        user = plan.user
        if user and plan.problem and user.status.get("observedGeneration") != user.meta.generation:
            rejections[user.meta.namespace] += 1
            if rejections[user.meta.namespace] > _REJECTIONS_PER_PASS:
                continue
        due.append(key)
    return due


def _password_holders(plans: Iterable[Plan]) -> list[User]:
    """Return the Users whose passwords must be kept. An invalid spec does not revoke a password."""
    return [
        plan.user
        for plan in plans
        if plan.user is not None and (plan.user.has_password or plan.problem is not None)
    ]


async def write_status(
    store: ClusterStore,
    user: User,
    problem: Problem | None,
    *,
    ready_message: str = "",
    now_ms: int,
    last_valid: LastValid | None = None,
) -> None:
    """Write a User's status if it changed. Raises StoreError."""
    status: dict[str, Any] = {
        "observedGeneration": user.meta.generation,
        "username": user.username,
        "conditions": conditions(
            [problem] if problem is not None else [],
            ready_message=ready_message,
            generation=user.meta.generation,
            previous=user.status.get("conditions") or (),
            now_ms=now_ms,
        ),
    }
    if last_valid is not None:
        # An outdated CRD prunes the field. Each regular pass then repeats this write, which changes nothing.
        status[STATUS_FIELD] = last_valid.to_status()
    if status == user.status:
        return
    operation: Operation = {"op": "add", "path": "/status", "value": status}
    with contextlib.suppress(NotFound, Conflict):  # the User was deleted
        await store.patch_if(
            USER, user.name, uid=user.uid, tests=[], operations=[operation], subresource="status"
        )
