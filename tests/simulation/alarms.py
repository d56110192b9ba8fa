"""Checks in every mode that only a rollback raises the alarms for an older copy.

A false alarm stops failovers (docs/design/cluster.md#an-older-copy-never-overwrites-a-newer-one).

Each alarm needs a rollback of the thing that it is about:

    alarm                                        rollback
    a frozen view, a recovery, a newer bucket    the store; no view freezes and no conflict begins after the recovery
    a frozen view without evidence, a recovery   or an accepted write-back of lost PartitionSets
    an old volume                                that broker's volume
    a lost log                                   that broker's log, unless the log was set aside
    an old leader                                another broker's log of that partition, or the store
    a log that is set aside                      any broker's log of that partition, or the store
"""

from collections import Counter
from typing import TYPE_CHECKING, Any
from uuid import UUID

from tests.simulation.excuses import Excuse
from tests.virtual.store_server import StoreServer

from strandline_broker.log.directory.directories import LogDirectories
from strandline_broker.replica.old_logs import OldLogs
from strandline_broker.server import volume
from strandline_cluster.model import NO_LEADER, PARTITION_SET, Evidence, FrozenView, Recovery
from strandline_cluster.model.lease import ANNOTATION_FROZEN_VIEW

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch
    from tests.simulation.journal import Journal, TopicPartition

    from strandline_broker.problems import PartitionId
    from strandline_cluster.model import Object, PartitionState

RULE = "false rollback alarm"
_MAX_YIELDS = 3
_RECOVERY = "strandline.io/recovery"
"""This annotation stays after a recovery, because it holds the era."""
_ALARM_ANNOTATIONS = ("strandline.io/frozen-view", _RECOVERY, "strandline.io/bucket-conflict")


def alarm_probes(journal: Journal) -> list[Patch]:
    """Return the probes that compare each alarm with the rollbacks so far."""
    alarms = Alarms(journal)
    return [
        _observe(StoreServer, "_store", alarms.check_write),
        _observe(OldLogs, "note_stored", alarms.check_yield),
        _observe(OldLogs, "note_lost", alarms.check_lost_log),
        _observe(OldLogs, "note_old_leader", alarms.check_old_leader),
        _observe(volume, "_disown_history", alarms.check_old_volume),
        _observe(LogDirectories, "move_diverged", alarms.check_set_aside),
    ]


def _observe(owner: object, name: str, check: Any) -> Patch:
    """Return a patch that calls `check` with the arguments of each call, before the original function."""
    original = getattr(owner, name)

    def observed(*arguments: Any) -> Any:
        check(*arguments)
        return original(*arguments)

    return owner, name, observed


def _annotations(obj: Object | None) -> dict[str, str]:
    return {} if obj is None else obj["metadata"].get("annotations") or {}


def _is_without_evidence(annotation: str, value: str) -> bool:
    """Return whether an annotation fits a recovery in which no broker takes the store for an older one."""
    if annotation == ANNOTATION_FROZEN_VIEW:
        return FrozenView.parse(value).evidence is Evidence.NONE
    return annotation == _RECOVERY and not Recovery.parse(value).donors


class Alarms:
    """The checks of one run. Each one takes the arguments of the function that it observes."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._causes = journal.causes
        self._yields: Counter[tuple[OldLogs, PartitionId]] = Counter()
        self._topic_names: dict[UUID, str] = {}
        self._set_aside: set[PartitionId] = set()

    def check_write(self, _: StoreServer, kind: str, old: Object | None, new: Object, *rest: Any) -> None:
        """Check the annotations of an object that is written to the store."""
        if kind == PARTITION_SET:
            self._topic_names[UUID(new["spec"]["topicId"])] = new["spec"]["topicName"]
        if self._causes.is_store_recovering:
            return
        annotations = _annotations(new)
        for name in filter(annotations.get, _ALARM_ANNOTATIONS):
            was_set = bool(_annotations(old).get(name))
            is_left_over = "store" in self._journal.rolled_back and (name == _RECOVERY or was_set)
            if self._causes.is_write_back_accepted and _is_without_evidence(name, annotations[name]):
                if not was_set:
                    self._journal.excuse(Excuse.WRITE_BACK_FREEZE)
            elif not is_left_over:
                text = f"{kind} {new['metadata']['name']} has {name}: {annotations[name]}"
                self._journal.violation(RULE, text)

    def check_yield(
        self, old_logs: OldLogs, key: PartitionId, before: PartitionState, after: PartitionState
    ) -> None:
        """Check that a broker does not yield the same leadership again and again."""
        if after.leader not in (NO_LEADER, before.leader) and before.leader not in after.isr_ids:
            self._journal.count("leaderships yielded")
            self._yields[old_logs, key] += 1
            if self._yields[old_logs, key] > _MAX_YIELDS:
                self._journal.violation(RULE, f"broker {before.leader} keeps yielding {key} to a longer log")

    def check_lost_log(self, old_logs: OldLogs, key: PartitionId) -> None:
        """Check a broker's finding that its own log has lost records."""
        broker_id, partition = old_logs._own.broker_id, self._name(key)
        is_explained = broker_id in self._causes.brokers_with_old_log(partition) or key in self._set_aside
        self._judge("lost logs found", f"{partition} on broker {broker_id}", is_explained=is_explained)

    def check_old_leader(self, old_logs: OldLogs, key: PartitionId, leader_epoch: int) -> None:
        """Check a follower's finding that its leader lacks committed records."""
        broker_id, partition = old_logs._own.broker_id, self._name(key)
        others = self._causes.brokers_with_old_log(partition) - {broker_id}
        self._judge(
            "old leaders found",
            f"{partition} in epoch {leader_epoch}, by broker {broker_id}",
            is_explained=bool(others) or self._causes.is_store_recovering,
        )

    def check_old_volume(self, _: object, identity: volume.Identity, *rest: Any) -> None:
        """Check a broker's finding that its volume is an older copy."""
        is_explained = identity.broker_id in self._causes.restored_volumes
        self._judge("old volumes found", f"broker {identity.broker_id}", is_explained=is_explained)

    def check_set_aside(self, _: LogDirectories, topic_id: UUID, index: int) -> None:
        """Check a broker's decision that its log belongs to another history."""
        self._set_aside.add((topic_id, index))
        partition = self._name((topic_id, index))
        is_explained = bool(self._causes.brokers_with_old_log(partition)) or self._causes.is_store_recovering
        self._judge("logs set aside", str(partition), is_explained=is_explained)

    def _name(self, key: PartitionId) -> TopicPartition:
        # Before format version 9, the loss of a directory is attributed to whichever topic has its name.
        return self._topic_names.get(key[0], str(key[0])), key[1]

    def _judge(self, count: str, place: str, *, is_explained: bool) -> None:
        self._journal.count(count)
        if is_explained:
            self._journal.excuse(Excuse.ROLLBACK_ALARM)
        else:
            self._journal.violation(RULE, f"{count}: {place}")
