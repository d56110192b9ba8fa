"""Writes the credentials and ACLs of a Cluster's Users to the store, in an order that is safe if any write fails.

`user_plans` decides what each User should have, and defines the terms *key*, *credential* and *AccessRules*. The users
controller creates one `Enforcement` for each attempt to store those plans. An attempt has these steps:

1. Read the credentials, the AccessRules and the ClusterState, and make the plans. If a User was renamed, pass its
   access to the new User (`renames`).
2. Remove revoked credentials, and announce the change to the brokers. This write adds nothing, so a problem with another
   User's new credential cannot delay a revocation.
3. Write each User's AccessRules, as far as `next_rules` allows. Some rules must wait for those of another User, so this
   step runs twice.
4. Remove the group configs that a restore from the bucket has created, once Users have replaced them.
5. Add credentials. The caller reads the passwords after `run`, which does steps 1 to 4, and passes the new credentials
   to `store_credentials`.

A *recovery* interrupts this. It begins when Kubernetes' etcd turns out to have been restored from a backup. While the
brokers write their newer state back, the recovery is *frozen*, and no User is changed. Afterwards it is *held*: the
store is current, but the User objects may still be old, so a `UserHold` restricts the plans.

No function here raises because of the store. A failed request becomes a problem of the Users that it concerns.
"""

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from strandline_cluster.access.acl import AclRule, Permission
from strandline_cluster.access.user_credentials import (
    TooManyUsersError,
    UserEntry,
    announce_credentials,
    change_credentials,
    entries_of,
    free_bytes,
    read_credentials,
)
from strandline_cluster.model import (
    ACCESS_RULES,
    CLUSTER,
    CLUSTER_STATE,
    LABEL_CLUSTER,
    AccessRules,
    Cluster,
    ClusterState,
    GroupDeclaration,
    Object,
    Recovery,
    cluster_state_name,
)
from strandline_cluster.model.cluster_state import ANNOTATION_CLIENT_USERS
from strandline_cluster.reports.reasons import Effect, Listing, Reason
from strandline_cluster.reports.wording import first_names
from strandline_cluster.stores.patches import swap_annotation
from strandline_cluster.stores.store import ClusterStore, NotFound, Operation, StoreError, Unavailable
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.rollback.lost_access import AccessMemory
from strandline_operator.controller.rollback.user_hold import UserHold
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.users import group_plans, renames
from strandline_operator.controller.users.client_users import ClientUsers, describe_loss, next_client_users
from strandline_operator.controller.users.removed_grants import without_removed_grants
from strandline_operator.controller.users.user_passwords import SCRAM_SHA_256
from strandline_operator.controller.users.user_plans import (
    ANNOTATION_RESTRICTIONS_ONLY,
    ANNOTATION_USER_UID,
    ANNOTATION_USERNAME,
    MANAGED_BY,
    Declared,
    Pending,
    Plan,
    Stored,
    StoredRules,
    key_of,
    may_issue_credential,
    missing_rules,
    next_rules,
    plan_users,
    revoked_credentials,
    store_problem,
)

logger = logging.getLogger(__name__)

# The number of Users for which `for_each` has requests in flight at once.
_CONCURRENT_USERS: Final = 8
# An attempt gets this long to write its ACLs undisturbed. After that, a change of any User cancels the remaining writes,
# so that a slow request cannot delay the next revocation.
_WRITE_GRACE_S: Final = 0.5
# Revocations wait at most this long for renames. An unfinished rename becomes a revocation and a new User.
_HANDOVER_TIMEOUT_S: Final = 0.5
# How log lines and conditions name the credentials Secret.
_CREDENTIALS: Final = "the credentials of users"
_WAITING: Final = Problem(
    Reason.APPLYING,
    "waiting until the ACLs of other Users are stored and revoked credentials are removed; see the operator's log",
    listing=Listing.OWN_CONDITION,
)
_NO_ROOM_FOR_SHA_256: Final = Problem(
    Reason.REQUEST_REFUSED,
    "the cluster has reached its limit of users, so SCRAM-SHA-256 fails for this User; use another mechanism, or delete "
    "unused users",
    Effect.NEEDS_ACTION,
)
_GROUPS_DROPPED: Final = Problem(
    Reason.NOT_SUPPORTED,
    "the configs in spec.groups are not in effect, because the CRD of AccessRules lacks the field spec.groups; apply "
    "the CRDs of this operator's version",
)


async def for_each[Result](
    keys: Iterable[str], work: Callable[[str], Awaitable[Result]]
) -> dict[str, Result]:
    """Run `work` for several Users at once, so that one slow request does not delay the other Users."""
    queue = deque(keys)
    results: dict[str, Result] = {}

    async def worker() -> None:
        while queue:
            key = queue.popleft()
            results[key] = await work(key)

    async with asyncio.TaskGroup() as group:
        for _ in range(min(len(queue), _CONCURRENT_USERS)):
            group.create_task(worker())
    return results


@contextlib.asynccontextmanager
async def in_background[Result](work: Coroutine[Any, Any, Result]) -> AsyncIterator[asyncio.Task[Result]]:
    """Run `work` as a task that is cancelled at the end of the block."""
    task = asyncio.create_task(work)
    try:
        yield task
    finally:
        task.cancel()
        await asyncio.wait((task,))


async def is_done_before(task: asyncio.Task[Any], event: asyncio.Event) -> bool:
    """Wait until a task is done or an event is set. Return whether the task is done."""
    async with in_background(event.wait()) as waiting:
        await asyncio.wait((task, waiting), return_when=asyncio.FIRST_COMPLETED)
    return task.done()


class Enforcement:
    """One attempt to bring the store in line with the declared Users.

    Call `run`, and then `store_credentials` and `report_losses` as needed. The results are in the public attributes.
    """

    def __init__(
        self,
        store: ClusterStore,
        cluster: str,
        changed: asyncio.Event | None = None,
        recovery: Recovery | None = None,
        memory: AccessMemory | None = None,
    ) -> None:
        """Prepare an attempt for the Cluster named `cluster`.

        The caller sets `changed` when a User changes during the attempt, which lets `run` end early. `recovery` is the
        last known state of the recovery. It applies if the ClusterState cannot be read, so that revocations continue.
        `memory` lasts across attempts and records the AccessRules that they found, so that a loss can be noticed.
        """
        self.recovery = recovery
        # While a recovery is held, the changes that its release would make. None if the Users were not compared.
        self.differences: tuple[str, ...] | None = None
        self._changed = changed or asyncio.Event()
        self._store = store
        self._cluster = cluster
        self._memory = memory or AccessMemory(cluster)
        # The ClusterState, as it was read.
        self._state: Object | None = None
        # The data of the credentials Secret, as it was read.
        self._secret: Mapping[str, str] | None = None
        # These two are by key, and None until they have been read.
        self._credentials: dict[str, UserEntry] | None = None
        self._rules: dict[str, StoredRules] | None = None
        # The usernames whose revoked credentials could not be removed. None until the brokers have been told about the
        # Secret's current version, because they may accept any old password until then.
        self._revoked_logins: frozenset[str] | None = None
        # Whether the operator lacks the permission to read the credentials Secret.
        self._credentials_denied = False
        # The principals that have Allow rules from Kafka clients. A tenant's User must not take over such a name.
        self._privileged: set[str] = set()
        # The AccessRules that belong to no User: those of Kafka clients, and restored group configs.
        self._other_rules: list[StoredRules] = []
        # The keys of the Users whose group configs the API server has dropped from a write of this attempt. It silently
        # drops the field if the installed CRD is too old to have it.
        self._groups_dropped: set[str] = set()
        # The Events for the caller to post.
        self.notices: list[Notice] = []
        # The plan of each User, by key. It stays empty if a recovery forbids all changes.
        self.plans: dict[str, Plan] = {}
        # Why a User's plan is not completely stored, by key.
        self.problems: dict[str, Problem] = {}
        # Whether the caller should make another attempt even if no User changes.
        self.needs_retry = False

    @property
    def stored(self) -> Stored:
        """The stored state, including the writes so far."""
        return Stored(self._credentials, self._rules, self._privileged, self._memory.seen_rules)

    async def run(
        self,
        declared: Declared,
        *,
        revoke_only: bool = False,
        hold: UserHold | None = None,
        previous: Mapping[str, Plan] | None = None,
    ) -> None:
        """Plan all Users, remove revoked credentials, and write the ACLs.

        With `revoke_only`, the Users that exist keep what they have. While a recovery is held, nothing is written unless
        `hold` was created for that recovery. `previous` has the plans of the last attempt, which still include the Users
        that were deleted since.
        """
        read_problem, list_problem = await asyncio.gather(self._read_credentials(), self._list_rules())
        # The order of the reads matters. If the list has rules that a broker wrote back during a recovery, this later
        # read is sure to show that recovery, so an old User cannot overwrite those rules.
        await self._read_recovery()
        # If the recovery is unknown, a User may be missing only because a backup was restored.
        if self.recovery is None or self.recovery.is_frozen:
            return
        plans = plan_users(declared, self.stored, revoke_only=revoke_only)
        group_plans.assign_groups(plans, self.stored, declared.confinements)
        if declared.authorization is not None and self._rules is not None:
            rules = (rule for other in self._other_rules for rule in other.enforced.rules)
            group_plans.report_missing_permissions(plans, self.stored, rules, declared.authorization)
        if self.recovery.is_held:
            if hold is None or hold.era != self.recovery.era or self._rules is None:
                return
            self.differences = tuple(hold.restrict(plans, self._rules, declared.listed))
        elif self._rules is not None:
            plans = {key: without_removed_grants(plan, self._rules.get(key)) for key, plan in plans.items()}
        self.plans = plans
        if not revoke_only and not self.recovery.is_held:
            renames.report_waiting_heirs(plans, self.stored)
            await self._finish_renames(previous or {})
        credentials_problem = read_problem
        if credentials_problem is None:
            credentials_problem = await self._revoke_credentials()
        if credentials_problem is not None:
            self.problems |= {
                key: credentials_problem
                for key, plan in self.plans.items()
                if plan.user and plan.user.has_password
            }
        if list_problem is not None:
            self.problems |= dict.fromkeys(self.plans, list_problem)
            return
        await self._write_rules_until_changed(declared)
        self._report_waiting_users()

    async def _write_rules_until_changed(self, declared: Declared) -> None:
        """Write the AccessRules, but give up and request a retry if a User changes and `_WRITE_GRACE_S` has passed."""
        async with in_background(self._write_all_rules(declared)) as writing:
            await asyncio.wait((writing,), timeout=_WRITE_GRACE_S)
            is_finished = await is_done_before(writing, self._changed)
            if is_finished:
                self.problems |= writing.result()
            else:
                self.needs_retry = True  # A User has changed. Leaving the block cancels the remaining writes.

    def _report_waiting_users(self) -> None:
        """Give a problem to each User whose credential or rules still wait for another write."""
        for key, plan in self.plans.items():
            waits_for_login = (
                plan.user is not None
                and plan.login is not None
                and not may_issue_credential(plan, key, self.stored)
            )
            if waits_for_login or (plan.rules is not None and not self._is_stored(key, plan.rules)):
                self.problems.setdefault(key, _WAITING)

    async def report_losses(self, cluster: Cluster) -> None:
        """Add a notice for ACLs and users that have disappeared from the store. Call this after `run`.

        Kafka clients can create ACLs and users that no User declares, so the operator cannot write those again and can
        only warn. To notice a later loss, this method also records the present state, in `memory` and in an annotation
        of the ClusterState.
        """
        self._memory.note_plans(self.plans, self.stored)
        if self._state is None:
            return
        state = ClusterState.from_object(self._state)
        if state.restoring or state.recovery.is_frozen:
            return  # Objects are being replaced.
        if self._rules is not None:
            names = frozenset(other.enforced.name for other in self._other_rules)
            self.notices += self._memory.take_notices(names)
        if self._secret is None:
            return
        users = next_client_users(state, cluster, self._secret)
        if users.to_annotation() == state.client_users:
            return
        try:
            await swap_annotation(
                self._store, CLUSTER_STATE, self._state, ANNOTATION_CLIENT_USERS, users.to_annotation()
            )
        except StoreError as error:
            self._failed("the ClusterState", error)
            return
        reported_incident = ClientUsers.parse(state.client_users).lost.incident
        if users.lost.incident and users.lost.incident != reported_incident:
            message = describe_loss(self._cluster, users.lost)
            self.notices.append(
                Notice(CLUSTER, self._cluster, Reason.ACCESS_LOST.value, message, warning=True)
            )

    async def _read_recovery(self) -> None:
        """Read the ClusterState and update `recovery`. If the read fails, the last known recovery stays."""
        try:
            state = await self._store.get(CLUSTER_STATE, cluster_state_name(self._cluster))
        except NotFound:
            self.recovery = Recovery()
        except StoreError as error:
            self._failed("the ClusterState", error)
        else:
            self._state, self.recovery = state, ClusterState.from_object(state).recovery

    def _failed(self, what: str, error: StoreError) -> Problem:
        """Log a failed request, ask for a retry, and return the problem for the Users that it concerns."""
        logger.warning(
            "Cluster %s: a request for %s failed and will be retried: %s", self._cluster, what, error
        )
        self.needs_retry = True
        return store_problem(what, error)

    # -- renames --

    async def _finish_renames(self, previous: Mapping[str, Plan]) -> None:
        """Pass the access of deleted Users to their heirs. The later steps revoke whatever has not been passed on."""
        handovers = list(renames.find_handovers(self.plans, previous, self.stored))
        if not handovers:
            return
        try:
            async with asyncio.timeout(_HANDOVER_TIMEOUT_S):
                problems = await for_each((handover.heir_key for handover in handovers), self._write_heir)
                # As for any new User, the Deny rules must be stored before the credential.
                await self._move_credentials(
                    [handover for handover in handovers if problems[handover.heir_key] is None]
                )
        except TimeoutError:
            logger.warning(
                "Cluster %s: a rename of Users timed out, so their access is interrupted", self._cluster
            )
            self.needs_retry = True

    async def _write_heir(self, key: str) -> Problem | None:
        """Store an heir's AccessRules beside those of the deleted User. Return the problem if that fails."""
        rules = self.plans[key].rules or ()
        return None if self._is_stored(key, rules) else await self._write(key, rules)

    async def _move_credentials(self, handovers: Sequence[renames.Handover]) -> None:
        """Move credentials to the heirs in one write, so that brokers never see a username disappear."""
        if not any(handover.credential for handover in handovers):
            return

        def decide(entries: Mapping[str, UserEntry]) -> dict[str, UserEntry | None]:
            changes: dict[str, UserEntry | None] = {}
            for handover in handovers:
                changes |= handover.credential_changes(entries)
            return changes

        try:
            await change_credentials(self._store, self._cluster, decide)
        except (StoreError, TooManyUsersError) as error:
            logger.warning(
                "Cluster %s: the logins of renamed Users are interrupted: %s", self._cluster, error
            )
        await self._read_credentials()

    # -- credentials --

    async def _read_credentials(self) -> Problem | None:
        """Load the credentials Secret into this attempt. Return the problem if the read fails."""
        try:
            self._secret = await read_credentials(self._store, self._cluster)
            self._credentials = entries_of(self._secret)
        except StoreError as error:
            self._credentials_denied = isinstance(error, Unavailable) and error.denied
            if self._credentials_denied:
                # An installation may deny the operator all Secrets, so this is no reason to retry or to log.
                return store_problem(_CREDENTIALS, error)
            return self._failed(_CREDENTIALS, error)
        return None

    async def _revoke_credentials(self) -> Problem | None:
        """Remove revoked credentials. Return a problem if the operator cannot tell which credentials brokers accept."""
        revoked = revoked_credentials(self.plans, self.stored)
        if revoked:
            self.problems |= await self._remove_credentials(revoked)
        try:
            await announce_credentials(self._store, self._cluster)
        except StoreError as error:
            return self._failed("the ClusterState", error)
        self._revoked_logins = frozenset(
            entry.name for key, entry in revoked.items() if key in (self._credentials or {})
        )
        return None

    async def _remove_credentials(self, revoked: Mapping[str, UserEntry]) -> dict[str, Problem]:
        """Remove credentials in one write, and return the problems by key. An entry that has changed since is kept."""
        assert self._credentials is not None, "they were read"
        try:
            await change_credentials(
                self._store,
                self._cluster,
                lambda entries: {key: None for key, entry in revoked.items() if entries.get(key) == entry},
            )
        except StoreError as error:
            return dict.fromkeys(revoked, self._failed(_CREDENTIALS, error))
        for key in revoked:
            del self._credentials[key]
        return {}

    async def store_credentials(self, wanted: Mapping[str, UserEntry | None]) -> None:
        """Write the credentials in `wanted`, by key, and announce the change to the brokers. None removes a credential.

        The caller must pass only Users for which `may_issue_credential` is true. Failures are added to `problems`.
        """
        current = self._credentials or {}
        revoked = {key: current[key] for key, entry in wanted.items() if entry is None and key in current}
        changed = {
            key: entry for key, entry in wanted.items() if entry is not None and entry != current.get(key)
        }
        if revoked:
            self.problems |= await self._remove_credentials(revoked)
        # A new password revokes the old one. Replacements therefore get their own write, which cannot fail because of a
        # new User, for example one that exceeds the limit of users.
        await self._write_credentials({key: entry for key, entry in changed.items() if key in current})
        await self._write_credentials({key: entry for key, entry in changed.items() if key not in current})
        if revoked or changed:
            try:
                await announce_credentials(self._store, self._cluster)
            except StoreError as error:
                self._failed("the ClusterState", error)

    async def _write_credentials(self, batch: Mapping[str, UserEntry]) -> None:
        """Write credentials in one request, and add the failures to `problems`.

        If the store rejects the request in a way that a retry cannot cure, a single entry may be the cause. Each half of
        the batch is then written separately, until only the Users at fault are left without their credentials.
        """
        if not batch:
            return
        # `decide` runs again after a conflict, so each call overwrites these two.
        taken: list[str] = []  # The keys whose username belongs to another entry.
        reduced: list[str] = []  # The keys that get no SCRAM-SHA-256 keys, for lack of room.

        def decide(entries: Mapping[str, UserEntry]) -> dict[str, UserEntry]:
            # A Kafka client may have created a user of the same name since the plan was made.
            holders = {entry.name: key for key, entry in entries.items()}
            taken[:] = (key for key, entry in batch.items() if holders.get(entry.name, key) != key)
            fitting = _fit_into_secret(
                {key: entry for key, entry in batch.items() if key not in taken}, entries
            )
            reduced[:] = (key for key, entry in fitting.items() if entry != batch[key])
            return fitting

        try:
            await change_credentials(self._store, self._cluster, decide)
        except TooManyUsersError as error:
            problem = Problem(Reason.REQUEST_REFUSED, str(error))
        except StoreError as error:
            problem = self._failed(_CREDENTIALS, error)
        else:
            self.problems |= dict.fromkeys(taken, _WAITING) | dict.fromkeys(reduced, _NO_ROOM_FOR_SHA_256)
            self.needs_retry |= bool(taken)
            return
        if len(batch) == 1 or not problem.effect.is_stalled:
            self.problems |= dict.fromkeys(batch, problem)
            return
        items = list(batch.items())
        middle = len(items) // 2
        await self._write_credentials(dict(items[:middle]))
        await self._write_credentials(dict(items[middle:]))

    # -- ACLs and quotas --

    async def _list_rules(self) -> Problem | None:
        """Load the Cluster's AccessRules, and separate those of Users from the others. Return the problem if that fails."""
        try:
            objects, _ = await self._store.list(ACCESS_RULES)
        except StoreError as error:
            return self._failed("the list of AccessRules", error)
        self._rules = {}
        for obj in objects:
            enforced = AccessRules.fail_closed(obj)
            if enforced.cluster != self._cluster:
                continue
            if enforced.managed_by.startswith(MANAGED_BY):
                owner = enforced.managed_by.removeprefix(MANAGED_BY)
                self._rules[key_of(owner)] = StoredRules(obj, enforced)
            else:
                self._other_rules.append(StoredRules(obj, enforced))
                self._privileged.update(
                    rule.principal for rule in enforced.rules if rule.permission is Permission.ALLOW
                )
        return None

    async def _write_all_rules(self, declared: Declared) -> dict[str, Problem]:
        """Do steps 3 and 4 of the module's docstring, and return the problems by key."""
        failed = await self._write_rules(skip=())
        # The first call has delayed the rules that depend on another User's rules, which may be stored by now.
        failed |= await self._write_rules(skip=failed)
        await self._release_restored_groups(declared)
        return dict.fromkeys(self._groups_dropped, _GROUPS_DROPPED) | failed

    async def _release_restored_groups(self, declared: Declared) -> None:
        """Remove the restored group configs that Users have replaced, and those that a tenant may no longer have.

        A restore from the bucket brings back the group configs that Users had declared, but not the Users. It stores
        those configs in AccessRules of their own, which are needed only until the Users have been applied again.
        """
        restored = [other for other in self._other_rules if other.enforced.is_restored]
        if not restored or self.recovery is None or self.recovery.is_held:
            return
        applied = {
            key
            for key, plan in self.plans.items()
            if plan.user and not plan.problem and plan.rules is not None and self._is_stored(key, plan.rules)
        }
        for old in restored:
            groups = group_plans.remaining_restored_groups(old.enforced, applied, self._rules or {}, declared)
            try:
                if not groups:
                    await self._delete(old)
                elif groups != old.enforced.groups:
                    new = replace(old.enforced, groups=groups).to_object()
                    new["metadata"]["annotations"] = {}
                    await self._replace(old, new)
            except StoreError as error:
                self._failed(f"AccessRules {old.enforced.name}", error)

    async def _write_rules(self, skip: Iterable[str]) -> dict[str, Problem]:
        """Write the next rules of each User, deleted Users first and new Users last. Return the problems by key."""
        stored = self._rules
        assert stored is not None, "they were listed"
        missing = missing_rules(self.plans, stored)
        changes = {}
        for key in self.plans.keys() - set(skip):
            plan = self.plans[key]
            if plan.rules is None:
                continue
            # Without access to Secrets the operator manages no passwords, and other Users must not wait for it forever.
            is_exempt = self._credentials_denied and plan.user is not None and not plan.user.has_password
            pending = Pending(frozenset() if is_exempt else self._revoked_logins, missing)
            rules = next_rules(plan, key, stored.get(key), pending)
            if not self._is_stored(key, rules):
                changes[key] = rules
        order = sorted(changes, key=lambda key: (self.plans[key].user is not None, key not in stored, key))
        results = await for_each(order, lambda key: self._write(key, changes[key]))
        return {key: problem for key, problem in results.items() if problem is not None}

    def _groups_to_store(self, key: str) -> tuple[GroupDeclaration, ...]:
        """Return the group configs to store now for a User."""
        if key in self._groups_dropped:
            return ()  # The next attempt finds out whether the CRD has been upgraded.
        return group_plans.next_groups(key, self.plans, self._rules or {})

    def _needs_object(self, key: str, rules: tuple[AclRule, ...]) -> bool:
        """Return whether a User with these rules has anything to store. Otherwise it gets no AccessRules object."""
        plan = self.plans[key]
        return bool(rules or plan.quotas or plan.groups or self._groups_to_store(key))

    def _build_access_rules(self, key: str, rules: tuple[AclRule, ...]) -> Object:
        """Build the AccessRules object that stores `rules` together with a User's quota and group configs."""
        plan = self.plans[key]
        obj = AccessRules(
            self._cluster,
            f"{MANAGED_BY}{plan.owner}",
            rules,
            quotas=plan.quotas,
            groups=self._groups_to_store(key),
        ).to_object()
        if plan.narrows is not None:
            obj["metadata"]["annotations"] = dict(plan.narrows.annotations)
            return obj
        # Rules that remain of a deleted User belong to no UID, so a later User of that name does not inherit them.
        user = plan.user if plan.problem is None else None
        obj["metadata"]["annotations"] = {
            ANNOTATION_USER_UID: user.uid if user is not None else "",
            ANNOTATION_USERNAME: user.username if user is not None else "",
        }
        old = (self._rules or {}).get(key)
        if old is not None and old.has_only_restrictions:
            # `_replace` merges annotations and removes none, so the mark must be overwritten.
            obj["metadata"]["annotations"][ANNOTATION_RESTRICTIONS_ONLY] = "false"
        return obj

    def _is_stored(self, key: str, rules: tuple[AclRule, ...]) -> bool:
        """Return whether the store already has what `_write` would write for a User with these rules."""
        old = (self._rules or {}).get(key)
        if not self._needs_object(key, rules):
            # An emptied object that only waits for a finalizer is as good as gone.
            return old is None or (_is_empty(old) and "deletionTimestamp" in old.obj["metadata"])
        new = self._build_access_rules(key, rules)
        return (
            old is not None
            and old.obj["spec"] == new["spec"]
            and old.annotations.items() >= new["metadata"]["annotations"].items()
        )

    async def _write(self, key: str, rules: tuple[AclRule, ...]) -> Problem | None:
        """Create, replace or delete a User's AccessRules so that they hold `rules`. Return the problem if that fails."""
        assert self._rules is not None, "they were listed"
        old, new = self._rules.get(key), self._build_access_rules(key, rules)
        is_empty = not self._needs_object(key, rules)
        try:
            if old is None:
                written = await self._store.create(ACCESS_RULES, new)
            elif is_empty and (_is_empty(old) or not old.obj["metadata"].get("finalizers")):
                await self._delete(old)
                del self._rules[key]
                self._note_ended_groups(old)
                return None
            else:
                # This branch also empties an object that should be deleted but has a finalizer. The finalizer would
                # delay the deletion, and brokers would enforce the old rules until then.
                written = await self._replace(old, new)
        except StoreError as error:
            return self._failed(f"AccessRules {new['metadata']['name']}", error)
        self._rules[key] = StoredRules(written, AccessRules.fail_closed(written))
        if "groups" in new["spec"] and "groups" not in written["spec"]:
            self._groups_dropped.add(key)
        if old is not None:
            self._note_ended_groups(old)
        return None

    def _note_ended_groups(self, old: StoredRules) -> None:
        """Add a warning if the AccessRules `old` had configs for groups that no User's AccessRules have any more."""
        if not old.enforced.groups:
            return
        declared = {group.name for rules in (self._rules or {}).values() for group in rules.enforced.groups}
        ended = [group.name for group in old.enforced.groups if group.name not in declared]
        if ended:
            message = (
                f"User {old.enforced.owner} no longer declares the configs of {first_names(ended)}; unless clients have "
                "stored configs for these groups, they return to their defaults, and failed records get no dead letter"
            )
            self.notices.append(Notice(CLUSTER, self._cluster, "GroupConfigsRemoved", message, warning=True))

    async def _delete(self, old: StoredRules) -> None:
        """Delete an AccessRules object, provided that it has not changed since it was read. Raises StoreError."""
        tests = [("/metadata/resourceVersion", old.enforced.resource_version)]
        with contextlib.suppress(NotFound):
            await self._store.delete_if(
                ACCESS_RULES, old.obj["metadata"]["name"], uid=old.enforced.uid, tests=tests
            )

    async def _replace(self, old: StoredRules, new: Object) -> Object:
        metadata = old.obj["metadata"]
        values = {
            "/spec": new["spec"],
            "/metadata/annotations": old.annotations | new["metadata"]["annotations"],
            "/metadata/labels": (metadata.get("labels") or {}) | {LABEL_CLUSTER: self._cluster},
        }
        operations: list[Operation] = [
            {"op": "add", "path": path, "value": value} for path, value in values.items()
        ]
        # The test stops a delayed request from restoring rules that were revoked in the meantime.
        tests = [("/metadata/resourceVersion", old.enforced.resource_version)]
        return await self._store.patch_if(
            ACCESS_RULES, metadata["name"], uid=old.enforced.uid, tests=tests, operations=operations
        )


def _fit_into_secret(batch: Mapping[str, UserEntry], stored: Mapping[str, UserEntry]) -> dict[str, UserEntry]:
    """Return the batch, without the optional SCRAM-SHA-256 keys for which the credentials Secret has no room.

    The Secret has a size limit, and part of it is reserved for password changes. Keys for SCRAM-SHA-256 must neither use
    that reserve nor keep a new password from being stored. They are therefore left out, for one User after another,
    until the batch fits. A User that already has such keys keeps them.
    """
    holders = {key for key, entry in stored.items() if SCRAM_SHA_256 in entry.credentials}
    gaining = sorted(key for key in batch.keys() - holders if SCRAM_SHA_256 in batch[key].credentials)
    fitting = dict(batch)
    room_bytes = free_bytes({**stored, **batch}) if gaining else 0
    while gaining and room_bytes < 0:
        key = gaining.pop()
        required = {
            mechanism: keys
            for mechanism, keys in batch[key].credentials.items()
            if mechanism != SCRAM_SHA_256
        }
        fitting[key] = replace(batch[key], credentials=required)
        room_bytes += len(batch[key].encode()) - len(fitting[key].encode())
    return fitting


def _is_empty(rules: StoredRules) -> bool:
    return not (rules.enforced.rules or rules.enforced.quotas or rules.enforced.groups)
