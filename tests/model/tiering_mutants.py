"""One mutant for each disabled tiering rule, with the violation that the checker must find and the bounds that it needs."""

from dataclasses import replace
from pathlib import Path
from typing import Any

from tests.model.mutant import Mutant, Variant
from tests.model.tiering_settings import Bounds, Looking, Switches
from tests.model.tiering_world import World

from strandline_tiered.protocol.rules import RULES, Rules


def _mutant(name: str, rule: str, switches: Switches, bounds: Bounds, **options: Any) -> Mutant:
    """Return a mutant of tiering. `options` are further fields of `Mutant`."""

    def build_world(variant: Variant) -> World:
        longer_bounds = replace(bounds, epochs=bounds.epochs + variant.extra_epochs)
        return World(longer_bounds, Switches() if variant.has_rule else switches, strict=variant.is_strict)

    return Mutant(name, rule, Path(__file__).parent / "tiering_traces", build_world, **options)


def without(**rules: object) -> Switches:
    """Return the switches with rules of the protocol replaced."""
    changed: Rules = replace(RULES, **rules)  # type: ignore[arg-type]
    return Switches(rules=changed)


SMALL = Bounds(epochs=3, log_length=2, records=2, tiered=1)
LONGER = replace(SMALL, epochs=4)
APPENDED = Bounds(epochs=3, log_length=2, records=1)
MERGED = Bounds(epochs=2, log_length=3, records=3, tiered=3, merges=1)

MUTANTS = (
    _mutant(
        "reads-before-claiming",
        "a leader reads only after its claim is stored",
        Switches(claims_before_reading=False),
        SMALL,
        strict=True,
    ),
    _mutant(
        "does-not-look",
        "behind a manifest, and before it deletes, a leader looks for successors",
        Switches(looking=Looking.NEVER),
        SMALL,
        strict=True,
    ),
    _mutant(
        "looks-before-writing",
        "a leader looks behind its manifest, not before it",
        Switches(looking=Looking.BEFORE_WRITING),
        SMALL,
        strict=True,
    ),
    _mutant(
        "deletes-behind-the-manifest-of-another",
        "only a manifest of the own epoch authorises deletions",
        without(is_own=lambda name, leader_epoch: name.sequence > 0),
        LONGER,
        strict=True,
        slow=True,
    ),
    _mutant(
        "one-key-for-all-manifests",
        "each manifest has a key of its own",
        Switches(has_a_key_for_each_manifest=False),
        LONGER,
        slow=True,
    ),
    _mutant(
        "reuses-a-sequence",
        "after an unknown outcome the next manifest has a higher sequence",
        without(next_sequence=lambda sequence, stored: stored + 1),
        replace(SMALL, lost_answers=1),
    ),
    _mutant(
        "followers-obey-manifests",
        "followers delete only what their leader released",
        Switches(followers_obey_their_leader=False),
        SMALL,
        strict=True,
    ),
    _mutant(
        "replicas-start-at-a-manifest",
        "a new replica starts where its leader released, not at the end of a manifest",
        Switches(replicas_start_at_tiered_through=False),
        replace(SMALL, lost_volumes=1),
        strict=True,
    ),
    _mutant(
        "scrubs-its-own-epoch",
        "a scrub collects only objects of lower epochs",
        without(is_collectable=lambda name_epoch, leader_epoch: True),
        replace(SMALL, epochs=2, scrubs=1, late_answers=True),
    ),
    _mutant(
        "deletes-what-is-still-listed",
        "objects are deleted only behind a manifest that does not name them any more",
        without(unreferenced_from=lambda sequence: 0),
        replace(SMALL, raises=1),
    ),
    _mutant(
        "deletes-merged-objects-early",
        "the inputs of a merge are deleted only after a manifest without them is confirmed",
        without(unreferenced_from=lambda sequence: sequence),
        MERGED,
    ),
    _mutant(
        "scrubs-during-a-merge",
        "during a merge, a scrub collects only objects of lower epochs",
        Switches(scrubs_heed_merges=False),
        replace(MERGED, scrubs=1, late_answers=True),
    ),
    _mutant(
        "writes-after-resuming",
        "a leader that resumes its epoch writes no manifest and no object",
        # A leader that finds a manifest of its own epoch would stop for that reason too.
        replace(without(is_epoch_used=lambda names, leader_epoch: False), resumes_only_to_serve=False),
        replace(SMALL, resumptions=1),
    ),
    _mutant(
        "reads-before-claiming-again",
        "a leader that resumes its epoch reads only after its claim is stored",
        Switches(claims_when_resuming=False),
        replace(SMALL, resumptions=1, raises=1),
    ),
    _mutant(
        "uploads-uncommitted",
        "only committed records are uploaded",
        without(uploadable_end=lambda high_watermark, last_stable_offset: 1 << 40),
        APPENDED,
    ),
    _mutant(
        "keeps-its-log-after-unclean-election",
        "after an unclean election, a log that differs from the manifest is dropped",
        without(must_reset_log=lambda agreed_end, manifest_end: False),
        replace(APPENDED, unclean_elections=1),
        slow=True,
    ),
    _mutant(
        "appends-before-it-has-recovered",
        "after an unclean election, records are taken only behind an own, confirmed manifest",
        without(may_append=lambda recovering, confirmed: True),
        replace(APPENDED, unclean_elections=1),
        slow=True,
    ),
    _mutant(
        "forgets-its-own-epoch",
        "a leader that resumes its epoch loads what it wrote in it",
        without(is_loadable=lambda name, leader_epoch, may_write: name.leader_epoch < leader_epoch),
        replace(SMALL, resumptions=1),
    ),
    _mutant(
        "releases-not-fenced",
        "followers heed only releases of the leader of their epoch",
        Switches(releases_are_fenced=False),
        SMALL,
        needless="what was confirmed once is in every manifest that is the highest later",
    ),
)
