"""Mutants that break a rule of share groups or tenants."""

from typing import Any

from tests.harness.mutation.patching import Patch
from tests.simulation.combined.deletion import LOCAL_CONFIG
from tests.simulation.combined.mutants import CombinedMutant
from tests.simulation.combined.tiering import QUIET_TOPIC
from tests.simulation.mutant import step
from tests.simulation.schedule import Step, TopicPlan

from strandline_broker.api.share_delivery.operation import ShareOperation
from strandline_broker.api.share_delivery.sessions import ShareSessions
from strandline_broker.share import partition
from strandline_broker.share.coordinator.shard import ShareShard
from strandline_broker.share.partition import SharePartition
from strandline_broker.share.state import UNSET
from strandline_broker.share_delivery import batches, dead_letters, leader
from strandline_cluster.access import tenancy


def _store_only_start_offsets() -> list[Patch]:
    begin_update = SharePartition.begin_update
    return [(SharePartition, "begin_update", lambda *args: begin_update(*args)._replace(batches=[]))]


def _forget_exhausted_records() -> list[Patch]:
    begin_update = SharePartition.begin_update
    return [(SharePartition, "begin_update", lambda *args: begin_update(*args)._replace(exhausted=b""))]


def _deliver_without_a_lease() -> list[Patch]:
    return [(leader.SharePartitionLeader, "request_lease", lambda *args: True)]


def _ignore_renewals() -> list[Patch]:
    acknowledge = SharePartition.acknowledge
    return [
        (SharePartition, "acknowledge", lambda self, member, acks, _: acknowledge(self, member, acks, 0.0))
    ]


def _trust_the_log_end() -> list[Patch]:
    undo_truncated = leader.undo_truncated

    def mutated(*arguments: Any) -> Any:
        return undo_truncated(*arguments[:-1], arguments[-1]._replace(record_epoch=UNSET))

    return [(leader, "undo_truncated", mutated)]


def _no_delivery_limit() -> list[Patch]:
    return [(SharePartition, "_state_after", lambda self, kind, entry: partition._STATE_AFTER[kind])]


def _forget_deliveries_of_dead_members() -> list[Patch]:
    def mutated(self: SharePartition, member_id: str) -> int:
        self.withdraw(member_id, self.start_offset, self.end_offset)
        return 0

    return [(SharePartition, "release_member", mutated)]


def _give_up_on_letters() -> list[Patch]:
    target = dead_letters.DeadLetterWriter._check_target

    def mutated(self: dead_letters.DeadLetterWriter) -> Any:
        try:
            return target(self)
        except dead_letters._BlockedError:
            return None

    return [(dead_letters.DeadLetterWriter, "_check_target", mutated)]


def _deliver_aborted_batches() -> list[Patch]:
    return [(batches._Aborted, "contains", lambda *args: False)]


def _deliver_markers() -> list[Patch]:
    return [(batches, "CONTROL_FLAG", 0)]


def _keep_sessions_of_closed_connections() -> list[Patch]:
    return [(ShareSessions, "connection_lost", lambda *args: None)]


def _wait_without_a_deadline() -> list[Patch]:
    return [(ShareOperation, "_time_out", lambda *args: None)]


def _ignore_topic_acls() -> list[Patch]:
    return [(ShareOperation, "_denied_topics", lambda *args: {})]


def _snapshot_only_once() -> list[Patch]:
    store = ShareShard._store

    def mutated(self: ShareShard, *arguments: Any) -> None:
        store(self, *arguments)
        self._changed.count = 0

    return [(ShareShard, "_store", mutated)]


def _accept_any_tenant_acl() -> list[Patch]:
    return [(tenancy, "rule_rejection", lambda *args: "")]


def start_workers(*, read_committed: bool = False, flush_at_end: bool = False) -> Step:
    """Return the step that starts the share group."""
    return step(1.5, "start-workers", read_committed=read_committed, flush_at_end=flush_at_end)


_TOPICS = (TopicPlan("t", 1, LOCAL_CONFIG),)
_AUTHORIZE = step(1.1, "enable-authorization")

SHARE_MUTANTS: dict[str, CombinedMutant] = {
    "share-ranges-not-stored": CombinedMutant(
        "a leader stores only the start offset, and not the acknowledgements after it",
        _store_only_start_offsets,
        (
            start_workers(),
            step(4.0, "pause-worker", worker=1, lasts=4.0, wait=2.0),
            *(step(7.0, "kill", node=node, down=0.3) for node in range(3)),
        ),
        rule="delivered after acknowledgement",
        topics=_TOPICS,
    ),
    "deposed-leader-shares": CombinedMutant(
        "a deposed leader delivers a record whose acknowledgement its successor has confirmed",
        _deliver_without_a_lease,
        (
            start_workers(),
            # Worker 0 sleeps through the failover, and then fetches the old leader's backlog.
            step(4.0, "pause-worker", worker=0, lasts=14.0, wait=0.0),
            *(step(4.0, "kill-worker", worker=worker, lasts=7.0, wait=0.0) for worker in (1, 2)),
            step(7.0, "isolate", node=0, store="too", lasts=16.0),
            step(19.0, "elect-preferred"),
        ),
        rule="delivered after acknowledgement",
        topics=_TOPICS,
        seed=10,
    ),
    "renewal-ends-the-lock": CombinedMutant(
        "a leader confirms the renewal of a lock, and lets the lock expire",
        _ignore_renewals,
        (start_workers(), step(10.0, "elect-preferred")),
        rule="two locks",
        topics=_TOPICS,
    ),
    "share-state-outlives-its-records": CombinedMutant(
        "after an unclean election, new records count as finished because they have the offsets of lost ones",
        _trust_the_log_end,
        (
            step(0.5, "create-unclean-topic"),
            start_workers(),
            step(3.0, "elect-unclean", alone=7.0, down=2.0),
            step(10.0, "elect-preferred"),
        ),
        rule="record skipped",
        topics=_TOPICS,
    ),
    "no-delivery-limit": CombinedMutant(
        "a released record is delivered again without a limit",
        _no_delivery_limit,
        (start_workers(), step(3.0, "elect-preferred")),
        rule="wrong delivery count",
        topics=_TOPICS,
    ),
    "crash-is-not-a-delivery": CombinedMutant(
        "a delivery does not count if its member dies",
        _forget_deliveries_of_dead_members,
        (start_workers(), *(step(4.0 + n, "kill-worker", worker=n, lasts=1.0, wait=2.0) for n in range(3))),
        rule="delivery not counted",
        topics=_TOPICS,
    ),
    "aborted-records-shared": CombinedMutant(
        "a share group with `read_committed` receives aborted records",
        _deliver_aborted_batches,
        (start_workers(read_committed=True),),
        rule="aborted record",
        topics=_TOPICS,
    ),
    "markers-shared": CombinedMutant(
        "a member acquires transaction markers",
        _deliver_markers,
        (start_workers(),),
        rule="marker delivered",
        topics=_TOPICS,
    ),
    "share-sessions-outlive-connections": CombinedMutant(
        "a broker keeps the share session of a member that has died",
        _keep_sessions_of_closed_connections,
        (start_workers(), step(4.0, "kill-worker", worker=0, lasts=1.0, wait=2.0)),
        rule="share state leaked",
        topics=_TOPICS,
    ),
    "archived-without-letter": CombinedMutant(
        "a leader archives failed records while their dead-letter topic is unavailable",
        _give_up_on_letters,
        (
            step(0.6, "add-dead-letters"),
            start_workers(),
            step(3.0, "block-dead-letters", lasts=9.0),
            step(8.0, "flush"),
        ),
        rule="missing dead letter",
        topics=_TOPICS,
    ),
    "exhausted-records-forgotten": CombinedMutant(
        "a leader drops records at the delivery limit without listing them",
        _forget_exhausted_records,
        (start_workers(),),
        rule="job forgotten",
        topics=_TOPICS,
    ),
    "share-fetch-without-deadline": CombinedMutant(
        "a share fetch waits for records beyond its maximum wait",
        _wait_without_a_deadline,
        (start_workers(),),
        rule="share request hangs",
        topics=_TOPICS,
    ),
    "share-fetch-ignores-topic-acls": CombinedMutant(
        "a member keeps receiving the records of a topic that it may no longer read",
        _ignore_topic_acls,
        (_AUTHORIZE, start_workers(), step(4.0, "deny-workers", type="Topic", name="t", lasts=3.0)),
        rule="access granted",
        topics=_TOPICS,
    ),
    "flush-ignores-share-offsets": CombinedMutant(
        "a flush completes without a new snapshot of the start offsets",
        _snapshot_only_once,
        (start_workers(flush_at_end=True), step(3.0, "flush")),
        rule="stale restored offset",
        topics=(QUIET_TOPIC,),
    ),
    "tenant-grants-foreign-access": CombinedMutant(
        "a tenant's User may have ACLs outside the tenant's prefix",
        _accept_any_tenant_acl,
        (_AUTHORIZE, step(1.2, "add-tenants"), step(3.0, "claim-access", claim=0)),
        rule="access granted",
        topics=_TOPICS,
    ),
}
