"""Checks in every mode that only a rollback raises the alarms of design section 11. A false alarm stops failovers."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any

from tests.simulation.store_server import StoreServer

from strandline_broker.log.manager import LogManager
from strandline_broker.replica.old_logs import OldLogs
from strandline_broker.server import volume
from strandline_cluster.model import NO_LEADER

if TYPE_CHECKING:
    from tests.simulation.journal import Journal
    from tests.simulation.mutant import Patch

    from strandline_cluster.model import Object, PartitionState

RULE = "false rollback alarm"
_MAX_YIELDS = 3
_ALARM_ANNOTATIONS = ("strandline.io/frozen-view", "strandline.io/recovery", "strandline.io/bucket-conflict")


def alarm_probes(journal: Journal) -> list[Patch]:
    """Return the probes that compare each alarm with `journal.rolled_back`."""
    store, note_stored = StoreServer._store, OldLogs.note_stored
    yields: Counter[tuple[OldLogs, object]] = Counter()

    def count_yields(old_logs: OldLogs, key: Any, before: PartitionState, after: PartitionState) -> None:
        if after.leader not in (NO_LEADER, before.leader) and before.leader not in after.isr_ids:
            journal.count("leaderships yielded")
            yields[old_logs, key] += 1
            if yields[old_logs, key] > _MAX_YIELDS:
                journal.violation(RULE, f"broker {before.leader} keeps yielding {key} to a longer log")
        note_stored(old_logs, key, before, after)

    def watched_store(server: StoreServer, kind: str, old: Object | None, new: Object, *rest: Any) -> Object:
        if "store" not in journal.rolled_back:
            annotations = new["metadata"].get("annotations") or {}
            for name in filter(annotations.get, _ALARM_ANNOTATIONS):
                journal.violation(RULE, f"{kind} {new['metadata']['name']} has {name}: {annotations[name]}")
        return store(server, kind, old, new, *rest)

    def watch(owner: object, method: str, count: str) -> Patch:
        original = getattr(owner, method)

        def watched(instance: object, *arguments: Any) -> Any:
            journal.count(count)
            if not journal.rolled_back:
                journal.violation(RULE, f"{count}: {arguments}")
            return original(instance, *arguments)

        return owner, method, watched

    return [
        (StoreServer, "_store", watched_store),
        (OldLogs, "note_stored", count_yields),
        watch(OldLogs, "note_lost", "lost logs found"),
        watch(OldLogs, "note_old_leader", "old leaders found"),
        watch(volume, "_disown_history", "old volumes found"),
        watch(LogManager, "move_diverged", "logs set aside"),
    ]
