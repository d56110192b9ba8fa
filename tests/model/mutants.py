"""One mutant for each disabled rule, with the violation that the checker must find and the bounds that it needs.

The bounds are the smallest that show why the rule is needed. Larger bounds find the same trace more slowly.
"""

from dataclasses import replace
from pathlib import Path
from typing import Any

from tests.model.mutant import Mutant, Variant
from tests.model.settings import Bounds, Switches
from tests.model.world import World

from strandline_cluster.partitions.transitions import RULES, Rules


def _mutant(name: str, rule: str, switches: Switches, bounds: Bounds, **options: Any) -> Mutant:
    """Return a mutant of replication. `options` are further fields of `Mutant`."""

    def build_world(variant: Variant) -> World:
        longer_bounds = replace(bounds, epochs=bounds.epochs + variant.extra_epochs)
        return World(longer_bounds, Switches() if variant.has_rule else switches, strict=variant.is_strict)

    return Mutant(name, rule, Path(__file__).parent / "traces", build_world, **options)


def without(**rules: object) -> Rules:
    """Return the rules of the transitions with some replaced."""
    return replace(RULES, **rules)  # type: ignore[arg-type]


SMALL = Bounds(log_length=1, crashes=1, late_fetches=False, late_views=False, stale_leases=False)
SHORT = replace(SMALL, epochs=2)
CALM = replace(SMALL, crashes=0)
THREE = replace(CALM, brokers=3)

# Which offset counts as the end of a log, and which logs count.
_LOGS = (
    _mutant(
        "leader-counts-unsynced",
        "with Fsync, a leader counts its own synced end",
        Switches(leader_counts_synced=False),
        SHORT,
    ),
    _mutant(
        "follower-reports-unsynced",
        "with Fsync, a follower reports its synced end",
        Switches(follower_reports_synced=False),
        SHORT,
    ),
    _mutant(
        "generation-survives-lost-volume",
        "a lost volume is a new log generation",
        Switches(changes_generation=False),
        SHORT,
    ),
    _mutant(
        "generation-survives-machine-crash",
        "with Replicated, a crash of the machine is a new log generation",
        Switches(changes_generation=False),
        replace(SHORT, flush_replicated=True, min_isr=2),
    ),
    _mutant(
        "elects-another-generation",
        "who is elected has the log generation that ISR or ELR name",
        Switches(rules=without(generation_matches=lambda ref, live: ref.broker_id in live)),
        SHORT,
    ),
    _mutant(
        "leads-with-another-generation",
        "a broker leads only as the generation that the ISR names, from its cache too",
        Switches(leads_only_as_named=False),
        SHORT,
    ),
    _mutant(
        "elects-anyone",
        "only members of ISR or ELR are elected",
        Switches(elects_only_eligible=False),
        CALM,
    ),
    _mutant(
        "leads-on-after-failed-log",
        "a leader whose log failed, and was cut, leads no more in that epoch",
        Switches(steps_down_after_failed_log=False),
        replace(SHORT, failed_logs=True),
    ),
    _mutant(
        "resumes-after-failed-log",
        "a stop before it stepped down resumes no epoch",
        Switches(resumes_only_with_sound_logs=False),
        replace(SHORT, failed_logs=True, clean_restarts=1),
    ),
    _mutant(
        "epochs-not-compared",
        "a replica fetch compares epochs, and truncates where logs differ",
        Switches(compares_epochs_on_fetch=False),
        CALM,
    ),
)

# When the high watermark may advance, and which replicas it must wait for.
_HIGH_WATERMARK = (
    _mutant(
        "high-watermark-not-frozen",
        "below min.insync.replicas the high watermark stands still",
        Switches(freezes_below_min_isr=False),
        replace(CALM, min_isr=2),
    ),
    _mutant(
        "former-members-kept",
        "former members are eligible only while the ISR is below the minimum",
        Switches(rules=without(keeps_former_members=lambda isr_size, min_isr: True)),
        CALM,
    ),
    _mutant(
        "minimum-tested-on-attempted",
        "the minimum is tested on the confirmed ISR",
        Switches(tests_min_isr_on_confirmed=False),
        replace(THREE, min_isr=2, epochs=2),
    ),
    _mutant(
        "attempted-not-counted",
        "the high watermark waits for attempted ISRs too",
        Switches(counts_attempted=False),
        CALM,
    ),
    _mutant(
        "attempted-given-up",
        "an attempt is given up only when the store refused it, every time that it was sent",
        Switches(gives_up_only_what_was_refused=False),
        CALM,
    ),
    _mutant(
        "attempted-not-persisted",
        "an attempt is on disk before it is sent",
        Switches(persists_attempts=False),
        replace(CALM, clean_restarts=1),
    ),
    _mutant(
        "counts-without-fetch-in-epoch",
        "who counts toward the high watermark fetched in this epoch",
        Switches(counts_only_fetched_in_epoch=False),
        replace(THREE, late_views=True),
        strict=True,
        slow=True,
    ),
    _mutant(
        "counts-another-generation",
        "who counts toward the high watermark fetched with the generation that the ISR names",
        Switches(counts_only_named_generation=False),
        replace(SHORT, late_fetches=True),
    ),
)

# Which replicas may join the ISR.
_GROWTH = (
    _mutant(
        "joins-without-fetch-in-epoch",
        "a follower joins only after a fetch in this epoch",
        Switches(rules=without(fetched_in_epoch=lambda follower, leader_epoch: True)),
        replace(THREE, late_views=True),
        strict=True,
        slow=True,
    ),
    _mutant(
        "joins-as-another-generation",
        "the ISR names the generation that fetched",
        Switches(
            rules=without(generation_is_current=lambda follower, live: True),
            grows_by_fetched_generation=False,
        ),
        SHORT,
    ),
    _mutant(
        "joins-with-former-generation",
        "a follower joins only with the generation in its current Lease",
        Switches(rules=without(generation_is_current=lambda follower, live: True)),
        replace(SMALL, late_fetches=True),
        needless=(
            "the ISR names the generation that fetched, and a generation that is gone is never elected; the rule keeps "
            "members that are gone from counting toward the minimum"
        ),
    ),
    _mutant(
        "joins-below-high-watermark",
        "a follower joins only with everything up to the high watermark",
        Switches(
            rules=without(
                has_caught_up=lambda follower, high_watermark, epoch_start: follower.log_end >= epoch_start
            )
        ),
        CALM,
    ),
    _mutant(
        "joins-below-epoch-start",
        "a follower joins only with everything up to the start of the leader's epoch",
        Switches(
            rules=without(
                has_caught_up=lambda follower, high_watermark, epoch_start: follower.log_end >= high_watermark
            )
        ),
        SMALL,
    ),
    _mutant(
        "isr-may-be-empty",
        "the ISR never loses its last member",
        Switches(rules=without(may_shrink_to=lambda members: True)),
        SMALL,
        needless="an empty ISR elects nobody; the rule keeps the name of the one to wait for",
    ),
)

# In which epoch a broker may act, and which writes the store accepts.
_EPOCHS = (
    _mutant(
        "no-new-epoch-after-crash",
        "a new incarnation of the leader needs a new epoch",
        Switches(rules=without(needs_new_epoch=lambda state, leader, incarnation: leader != state.leader)),
        SHORT,
    ),
    _mutant(
        "resumes-after-crash",
        "only a clean stop lets a leader resume its epoch from cached state",
        Switches(resumes_only_after_clean_stop=False),
        SHORT,
    ),
    _mutant(
        "steps-back",
        "no step back in epochs: a start acts by no state older than one that it acted by before",
        Switches(remembers_newest_state=False),
        replace(SMALL, late_views=True),
    ),
    _mutant(
        "hears-fetches-of-other-epochs",
        "a replica fetch counts only in the epoch that it names",
        Switches(checks_epoch_of_fetch=False),
        replace(THREE, late_views=True),
        strict=True,
        slow=True,
    ),
    _mutant(
        "ignores-epoch-of-log",
        "a start ignores what is older than the last epoch of its log",
        Switches(obeys_last_epoch_of_log=False),
        replace(SMALL, late_views=True),
        needless=(
            "a state is on disk before it is used, so no start knows an older one, and a leader that is asked about an "
            "epoch above its own answers with an error"
        ),
    ),
    _mutant(
        "store-does-not-compare",
        "the store takes a write only at the partition epoch that it was decided from",
        Switches(compares_and_swaps=False),
        CALM,
    ),
)

# What keeps a restored directory or volume from replacing newer logs.
_RESTORING = replace(SMALL, follower_watermarks=True, old_copies=True)
_OLD_LOGS = (
    _mutant(
        "lost-log-stays-eligible",
        "a lost log has no role until it is disqualified",
        Switches(disqualifies_lost_log=False),
        _RESTORING,
    ),
    _mutant(
        "disqualified-in-the-same-epoch",
        "a disqualification starts a new leader epoch",
        Switches(disqualifies_in_new_epoch=False),
        _RESTORING,
    ),
    _mutant(
        "unproven-log-leads",
        "an unproven log leads only if no ISR member has a longer one",
        Switches(compares_unproven_log=False),
        _RESTORING,
    ),
    _mutant(
        "proven-below-epoch-start",
        "a follower's log is proven only when it has reached the start of the epoch",
        Switches(proves_only_at_epoch_start=False),
        _RESTORING,
    ),
    _mutant(
        "follower-erases-committed",
        "a follower keeps the records below its high watermark",
        Switches(keeps_committed_records=False),
        _RESTORING,
    ),
)

MUTANTS = (*_LOGS, *_HIGH_WATERMARK, *_GROWTH, *_EPOCHS, *_OLD_LOGS)
