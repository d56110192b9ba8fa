"""Mutants of the broker and the copier. Each names the rule that must detect it, so every check is shown to fail."""

import asyncio
import struct
from collections.abc import Callable
from dataclasses import replace
from typing import Any, NamedTuple

from tests.harness.mutation.patching import Patch
from tests.simulation.combined.excuse_mutants import remove_last_values
from tests.simulation.mirroring.clients import GROUP
from tests.simulation.mirroring.schedule import READER, MirrorSchedule, mirror_schedule
from tests.simulation.mutant import step

from strandline_broker.log.batches import mirrored
from strandline_broker.replica import uncoordinated
from strandline_broker.replica.partition import Partition
from strandline_broker.replica.promotion import Promotions
from strandline_protocol.batch import BASE_TIMESTAMP_OFFSET, set_crc
from strandline_workers.mirror import comparison, differences, groups, offsets, progress, rules
from strandline_workers.mirror.groups import Groups
from strandline_workers.mirror.status import Problem, Reason


class MirrorMutant(NamedTuple):
    """The rule that detects a mutant, its patches, and a schedule that exposes it."""

    rule: str
    patches: Callable[[], list[Patch]]
    schedule: MirrorSchedule


def _wrap(owner: Any, name: str, wrapper: Callable[..., Any]) -> Callable[[], list[Patch]]:
    """Return patches that call `wrapper` with the original function and its arguments."""

    def patches() -> list[Patch]:
        original = getattr(owner, name)
        return [(owner, name, lambda *arguments, **options: wrapper(original, *arguments, **options))]

    return patches


def _returns(owner: Any, name: str, value: object) -> Callable[[], list[Patch]]:
    return _wrap(owner, name, lambda *_, **__: value)


def _restamp(validate: Any, *arguments: Any) -> Any:
    batches = validate(*arguments)
    for header, data in batches:
        if not header.is_transactional:
            struct.pack_into(">q", data, BASE_TIMESTAMP_OFFSET, header.base_timestamp - 1)
            set_crc(data)
    return batches


def _stage_as_promoted(stage: Any, partition: Partition, *arguments: Any) -> Any:
    config = partition.log.config
    if not config.is_following:
        return stage(partition, *arguments)
    partition.log.config = replace(config, mirror_promoted=True)
    try:
        return stage(partition, *arguments)
    finally:
        partition.log.config = config


def _abort_after_alignment(finish_alignment: Any, partition: Partition) -> None:
    for entry in uncoordinated.mirrored_transactions(partition) if partition.is_leader else ():
        uncoordinated._write_marker(partition, entry, partition.log.now_ms, committed=False)
    finish_alignment(partition)


def _commit_too_far(commit: Any, cluster: Any, group: str, offsets: Any) -> Any:
    if group == GROUP:
        offsets = {key: entry._replace(offset=entry.offset + 1000) for key, entry in offsets.items()}
    return commit(cluster, group, offsets)


async def _copy_no_groups(*_: Any, **__: Any) -> None:
    return None


def _hide_lag(status: Any, *arguments: Any) -> Any:
    found = status(*arguments)
    return replace(found, copied=found.source_end, lag=0)


def _stall_at_any_restart(_: Any, name: str, __: Any, evidence: rules.Evidence) -> Problem | None:
    return Problem(Reason.SOURCE_TRUNCATED, name) if evidence.position else None


def _rewind_after_a_restart(commit: Any, cluster: Any, group: str, offsets: Any) -> Any:
    if group == GROUP and asyncio.get_running_loop().time() > _RESTART.at:
        offsets = {key: entry._replace(offset=0) for key, entry in offsets.items()}
    return commit(cluster, group, offsets)


async def _compare_no_settings(attempt: comparison._Comparison) -> None:
    attempt._fail(attempt._topics, "settings", Problem(Reason.GROUPS_NOT_COPIED, "a request has failed"))


_RESTART = step(6, "kill-copier", down=0.5)
_QUIET = mirror_schedule(0)
_FORCED = mirror_schedule(0, step(5, "lose-source"), step(6, "promote", force=True))
_REPEATED_STOPS = tuple(step(3.7 + 7.5 * number, "kill-copier", down=6) for number in range(4))
_LONG_STOP = step(3, "kill-copier", down=20)

MIRROR_MUTANTS = {
    "timestamps-changed": MirrorMutant("diverged", _wrap(mirrored, "validate_batches", _restamp), _QUIET),
    "producer-accepted": MirrorMutant(
        "written while following", _wrap(Partition, "stage", _stage_as_promoted), _QUIET
    ),
    "marker-at-recovery": MirrorMutant(
        "written while following",
        _wrap(Partition, "finish_alignment", _abort_after_alignment),
        mirror_schedule(0, step(7, "restore-target")),
    ),
    "promotion-aborts-nothing": MirrorMutant(
        "transaction stays open", _returns(Promotions, "note_leader", None), _FORCED
    ),
    "promotion-commits": MirrorMutant(
        "wrong record",
        _wrap(
            uncoordinated,
            "end_mirrored_transaction",
            lambda end, *args, committed: end(*args, committed=True),
        ),
        _FORCED,
    ),
    "history-not-checked": MirrorMutant(
        "diverged",
        _returns(rules, "check_history", None),
        replace(mirror_schedule(0, step(2.5, "elect-unclean", alone=3.5, down=20)), duration_s=14),
    ),
    "changed-source-not-reported": MirrorMutant(
        "silent divergence",
        _returns(rules, "check_history", None),
        mirror_schedule(0, step(3, "elect-unclean", alone=5.5, down=20)),
    ),
    "deleted-records-skipped": MirrorMutant(
        "records skipped",
        _returns(rules, "check_retention", None),
        mirror_schedule(0, _LONG_STOP, step(7, "delete-oldest", share=0.95)),
    ),
    "tombstones-missed": MirrorMutant(
        "wrong value",
        _returns(rules, "check_tombstones", None),
        # Only a key that is in use when the copier stops can show the fault, so the copier stops several times.
        replace(mirror_schedule(0, *_REPEATED_STOPS, tombstones_ms=1), duration_s=32),
    ),
    "stalls-without-cause": MirrorMutant(
        "false stall",
        _wrap(rules, "check_history", _stall_at_any_restart),
        mirror_schedule(0, step(4, "kill-copier", down=1)),
    ),
    "promotion-not-guarded": MirrorMutant(
        "promoted too early",
        _returns(rules, "blockers", []),
        mirror_schedule(0, step(4, "promote", force=False)),
    ),
    "lag-hidden": MirrorMutant(
        "false status",
        _wrap(progress, "_status", _hide_lag),
        mirror_schedule(0, step(3, "cut-copier", side="target", lasts=5, responses=False)),
    ),
    "groups-not-copied": MirrorMutant("group behind", lambda: [(Groups, "copy", _copy_no_groups)], _QUIET),
    "group-too-far": MirrorMutant("group ahead", _wrap(groups, "commit_offsets", _commit_too_far), _QUIET),
    "purge-not-followed": MirrorMutant(
        "purged records kept",
        lambda: [(offsets, "_wanted_start", lambda _: 0), (differences.Logs, "purged", range(0))],
        mirror_schedule(0, step(7, "change-last", purge=0.5)),
    ),
    "deleted-group-not-named": MirrorMutant(
        "difference not named",
        _returns(differences, "of_group", None),
        mirror_schedule(0, step(7, "change-last", offset=None)),
    ),
    "removed-setting-not-named": MirrorMutant(
        "difference not named",
        _returns(differences, "of_settings", ()),
        mirror_schedule(0, _LONG_STOP, step(5, "change", setting="segment.ms", value=None)),
    ),
    "revoked-acl-not-named": MirrorMutant(
        "difference not named",
        _returns(differences, "of_acls", ()),
        replace(mirror_schedule(0, step(7, "change-last", principal=READER, permission=None)), acls=True),
    ),
    # These cause an excused outcome just outside the limits of its excuse.
    "last-value-missing-in-mirror": MirrorMutant("record missing", remove_last_values, _QUIET),
    "stalls-beside-a-recreated-topic": MirrorMutant(
        "false stall",
        _wrap(rules, "check_history", _stall_at_any_restart),
        mirror_schedule(0, step(3, "recreate-topic"), _RESTART),
    ),
    "restarted-copier-rewinds": MirrorMutant(
        "group rewound",
        _wrap(groups, "commit_offsets", _rewind_after_a_restart),
        mirror_schedule(0, _RESTART),
    ),
    "guarded-promotion-not-compared": MirrorMutant(
        "not compared",
        lambda: [(comparison._Comparison, "_compare_settings", _compare_no_settings)],
        mirror_schedule(0, step(4, "promote", force=False)),
    ),
}
