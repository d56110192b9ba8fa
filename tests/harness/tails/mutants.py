"""Patches that each switch off one rule of tails (docs/design/backup.md#tails)."""

from types import SimpleNamespace

from tests.harness.mutation.source_mutant import mutate

from strandline_backup.restore import point_restore, target
from strandline_backup.restore.tails import at_tail, extender
from strandline_broker.backup.cuts import lags, pieces
from strandline_broker.backup.cuts.messages import Step
from strandline_broker.backup.participant import Participant
from strandline_broker.backup.points import attempt as point_attempt
from strandline_broker.backup.points import partitions
from strandline_broker.backup.tails import attempt, part
from strandline_broker.backup.tails.live_chain import LiveChain
from strandline_broker.backup.tails.offsets import TailOffsets
from strandline_broker.backup.writer import assembly
from strandline_broker.backup.writer.carrying import ChainCopier
from strandline_broker.backup.writer.point_schedule import PointSchedule
from strandline_broker.backup.writer.points import PointWriter
from strandline_broker.replica.tier import PartitionTier
from strandline_broker.tiering import tail_age_limit as age_limit
from strandline_broker.txn import records
from strandline_cluster.bucket.restore_points import PointState


async def _nothing(*_, **__):
    pass


def _edited(owner, name, original, replacement):
    """Return the patch that replaces a text in the source of a function. It fails if the text is gone."""
    patches = []
    recorder = SimpleNamespace(setattr=lambda *patch: patches.append(patch))
    mutate(recorder, owner, name, original, replacement)
    return patches


# -- taking a tail --


def cut_before_offsets():
    run, swapped = Participant._run, {Step.OFFSETS: Step.CUT, Step.CUT: Step.OFFSETS}

    def mutated(self, running, request):
        step = swapped.get(request.step, request.step) if running.is_tail else request.step
        return run(self, running, request._replace(step=step))

    return [(Participant, "_run", mutated)]


def shared_offsets_reader():
    return _edited(TailOffsets, "capture", '"tail"', '"point"')


def digest_without_all_replicas():
    may_skip_list = attempt.may_skip_list
    return [(attempt, "may_skip_list", lambda expected, digests, _: may_skip_list(expected, digests, ()))]


def no_wait_for_high_watermark():
    return [(part.TailPartitions, "wait_until_committed", _nothing)]


def freeze_with_one_holder():
    unfreeze = PartitionTier.unfreeze

    def mutated(self, holder):
        if self.leading is not None:
            self.leading.freezes.clear()
        unfreeze(self, holder)

    return [(PartitionTier, "unfreeze", mutated)]


def tails_mark_pins():
    begin_tail = Participant._begin_tail

    def mutated(self, prepare):
        self._pins.mark(prepare.name, prepare.stored)
        return begin_tail(self, prepare)

    return [(Participant, "_begin_tail", mutated)]


# -- partitions that cannot continue --


def no_early_point():
    return [(LiveChain, "needs_point", lambda *_, **__: False)]


def no_epoch_check():
    return [(pieces, "_has_other_epoch", lambda *_: False)]


def no_removed_below_check():
    return [(pieces, "_lacks_tombstones", lambda *_: False)]


# -- whole transactions --


def written_topics_are_ignored():
    return _in_verdict("topic_id in written.topic_ids", "False")


def every_lag_splits():
    return _in_verdict("topic_id in written.topic_ids", "True")


def verdict_is_forgotten():
    return _in_verdict("key in start.splits", "False")


def unknown_counts_as_whole():
    return _in_verdict("or is_unknown", "")


def _in_verdict(original, replacement):
    ((_, name, mutated),) = _edited(lags, "find_splits", original, replacement)
    return [(module, name, mutated) for module in (attempt, point_attempt, assembly)]


def topics_are_not_stored():
    return [(records, "_encode_written", lambda _: bytes(8))]


def point_lags_do_not_count():
    return _edited(attempt.TailAttempt, "result", ", *self._point.lagging", "")


def split_point_is_not_postponed():
    return [(PointSchedule, "_must_stay_whole", lambda *_: False)]


# -- the pieces of a point --


def no_pieces_from_the_log():
    return [(partitions, "plan_pieces", lambda *_: None)]


def no_pieces_from_the_chain():
    async def copy_nothing(*_):
        return {}

    return [(ChainCopier, "copy", copy_nothing)]


def collect_at_prepare():
    cut = "await attempt.cut()"
    collect = "await self._collector.sweep(replace(previous, name=name))"
    return _edited(PointWriter, "_take_point", cut, f"{collect}; {cut}")


# -- the span --


def age_limit_never_lapses():
    return _edited(age_limit.AgeLimit, "apply", "min(age_ms, tail_age_ms)", "0")


def age_limit_covers_one_replica():
    return _edited(age_limit, "may_rely_on_tails", "len(leadership.state.isr) > 1", "True")


def age_limit_covers_lagging_partition():
    return [(PointState, "may_lag", lambda *_: False)]


# -- restoring --


def apply_cut_of_point():
    return [(at_tail, "read_uncut", point_restore._cut_partition)]


def walk_without_open_transactions():
    async def none_are_open(*_):
        return extender.Inherited()

    return [(extender, "read_inherited", none_are_open)]


def keep_highest_epoch():
    return [(extender, "with_highest_epoch", lambda partition, _: partition)]


def flush_shortcut_ignores_tails():
    return [(target, "tails_pass_flush", _nothing)]
