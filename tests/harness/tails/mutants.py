"""Patches that each switch off one rule of tails (docs/design/tails.md)."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

from tests.harness.mutation.source_mutant import mutate

from strandline_broker.replica.tier import PartitionTier
from strandline_broker.tiering.points.messages import Step
from strandline_broker.tiering.points.participant import Participant
from strandline_broker.tiering.points.writer import PointWriter
from strandline_broker.tiering.tails import age_limit, attempt, collection, part, pieces
from strandline_broker.tiering.tails.writer import TailWriter
from strandline_cli.restore import target
from strandline_cli.restore.tails import at_tail, extender
from strandline_tiered.restore import point_restore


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
    return _edited(part.TailPart, "capture_offsets", 'Capture(slot, "tail")', 'Capture(slot, "point")')


def digest_without_all_replicas():
    may_skip_list = attempt.may_skip_list
    return [(attempt, "may_skip_list", lambda expected, digests, _: may_skip_list(expected, digests, ()))]


def no_wait_for_high_watermark():
    return [(part.TailPartitions, "wait_until_committed", _nothing)]


def freeze_with_one_holder():
    unfreeze = PartitionTier.unfreeze

    def mutated(self, holder):
        self._freezes.clear()
        unfreeze(self, holder)

    return [(PartitionTier, "unfreeze", mutated)]


def tails_mark_pins():
    begin_tail = Participant._begin_tail

    def mutated(self, prepare):
        self._pins.mark(prepare.name, prepare.stored)
        return begin_tail(self, prepare)

    return [(Participant, "_begin_tail", mutated)]


# -- the end of a chain --


def new_writer_continues_ended_chain():
    read_chain = TailWriter._read_chain

    async def mutated(self, announced_point):
        chain = await read_chain(self, announced_point)
        if chain is not None:
            chain.point = replace(chain.point, uncovered={})
            chain.start = chain.start._replace(uncovered={})
        return chain

    return [(TailWriter, "_read_chain", mutated)]


def no_epoch_check():
    return [(pieces, "_check_epoch", lambda *_: None)]


def no_removed_below_check():
    return [(pieces, "_check_removals", lambda *_: None)]


def collect_at_prepare():
    cut = "await attempt.cut()"
    collect = "await self._publisher._tail_collector.collect(name, is_complete=True)"
    return _edited(PointWriter, "_take_point", cut, f"{collect}; {cut}")


def collect_despite_uncovered():
    return [(collection, "may_delete_tails", lambda **_: True)]


# -- the span --


def age_limit_never_lapses():
    return _edited(age_limit.AgeLimit, "apply", "min(age_ms, tail_age_ms)", "0")


def age_limit_covers_one_replica():
    return _edited(age_limit, "may_rely_on_tails", "len(leadership.state.isr) > 1", "True")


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
