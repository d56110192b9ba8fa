"""Patches that each switch off one rule of restore points (docs/design/backup.md#restore-points)."""

import asyncio
import math
from dataclasses import replace

from strandline_backup.restore import copy, planning, point_restore, target
from strandline_broker.backup import participant
from strandline_broker.backup.cut_service import CutService
from strandline_broker.backup.cuts import frozen
from strandline_broker.backup.cuts.messages import Step
from strandline_broker.backup.points import partitions
from strandline_broker.backup.points.attempt import PointAttempt
from strandline_broker.backup.points.deletions import PinKeeper
from strandline_broker.backup.writer import point_schedule
from strandline_broker.backup.writer.points import PointWriter
from strandline_broker.backup.writer.publisher import PointPublisher
from strandline_broker.coordinator.commit_pause import CommitPause
from strandline_broker.coordinator.markers import MarkerSender
from strandline_broker.replica.tier import PartitionTier
from strandline_broker.tiering.archiver import Archiver


async def _nothing(*_, **__):
    pass


def no_hold():
    return [(CommitPause, "wait", _nothing)]


def hold_only_markers():
    send = MarkerSender.send

    def delayed(*arguments):
        asyncio.get_running_loop().call_later(0.5, send, *arguments)

    return [*no_hold(), (MarkerSender, "send", delayed)]


def cut_before_offsets():
    run, swapped = participant.Participant._run, {Step.OFFSETS: Step.CUT, Step.CUT: Step.OFFSETS}

    def mutated(self, attempt, request):
        return run(self, attempt, request._replace(step=swapped.get(request.step, request.step)))

    return [(participant.Participant, "_run", mutated)]


def cut_at_high_watermark():
    cut_of = frozen._cut_of
    return [
        (frozen, "_cut_of", lambda partition: cut_of(partition)._replace(end_offset=partition.high_watermark))
    ]


def ignore_lapse():
    end = CommitPause.end
    return [(CommitPause, "end", lambda self: end(self) or True)]


def no_verification():
    return [(PointAttempt, "_verify", _nothing), (participant, "_check_coordinators", lambda attempt: None)]


def derive_only_the_last_object():
    return [(point_restore, "first_changed_offset", lambda cut: cut.end_offset - 1)]


def no_freeze():
    return [(PartitionTier, "freeze", lambda *_: None)]


def no_pins():
    return [(Archiver, "set_pins", lambda *_: None)]


def new_leader_deletes_at_once():
    return [(PinKeeper, "_pin_all_objects", lambda *_: None)]


def require_all_partitions():
    return [(point_schedule, "MAX_SETBACKS", math.inf)]


def never_withdraw():
    return [(PointPublisher, "withdraw", _nothing)]


def flush_without_a_point():
    return [(PointWriter, "flush_problem", lambda *_: None)]


def keep_new_partitions():
    class Unknown(dict):
        def __contains__(self, key):
            return key[0] not in self.topics or key[1] >= self.topics[key[0]].partitions

    async def mutated(store, cluster_id, point, newest):
        uncovered = Unknown()
        uncovered.topics = point.topics
        return await point_restore.at_point(store, cluster_id, replace(point, uncovered=uncovered), newest)

    return [(target, "at_point", mutated)]


def reread_single_partitions():
    return [
        (copy, "check_point", _nothing),
        (planning, "check_point", _nothing),
        (target.SourceState, "is_at_point", lambda *_: False),
    ]


def fall_back_to_newest():
    async def mutated(store, cluster_id, point, newest):
        state = await point_restore.at_point(store, cluster_id, point, newest)
        return state._replace(topics=list(newest))

    return [(target, "at_point", mutated)]


def ignore_expiry():
    async def never(*_):
        return None

    return [(target, "write_after_expiry", never)]


def roll_during_the_hold():
    cut = partitions.PointPartitions.cut

    def mutated(self):
        cut(self)
        for key, archiver in list(self._frozen.items()):
            log = archiver.partition.log
            if log.active.size and not log.roll(0):
                self._leave_uncovered(key, "no spare file")

    return [(partitions.PointPartitions, "cut", mutated)]


def no_renewal():
    return [(CutService, "_renew_after_repairs", _nothing)]
