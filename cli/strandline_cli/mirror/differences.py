"""Describes how a target differs from its source, given the values that `comparison` has read. Pure.

Each function compares the two current states, and none asks what has caused a difference. A *final* comparison belongs to
a promotion. Other comparisons leave out the lag, which is everything that a running copier is about to copy.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from strandline_cli.client import gaps
from strandline_cli.client.gaps import Cause, Extent
from strandline_cli.mirror import rules
from strandline_cli.mirror.acls import BothAcls
from strandline_cli.mirror.calls import Committed
from strandline_cluster.acl import NO_PRINCIPAL, AclRule


class Logs(NamedTuple):
    """The offsets of one partition in both clusters."""

    source: Extent
    ours: range
    """The readable offsets of the target."""
    cut: int | None
    """The end of a topic copy. The source's later offsets do not count."""

    @property
    def theirs(self) -> range:
        """The readable offsets of the source."""
        end = self.source.end if self.cut is None else min(self.source.end, self.cut)
        return range(self.source.readable_from, end)

    @property
    def purged(self) -> range:
        """The offsets that the source has deleted and the target still has."""
        gap = gaps.first_gap(self.ours, self.source)
        return gap.offsets if gap is not None and gap.cause is Cause.DELETED else range(0)

    def unavailable_in(self, offsets: range) -> range:
        """Return those of the offsets that belong to the source's log, but that it cannot serve."""
        gap = gaps.unavailable_in(offsets, self.source)
        return range(0) if gap is None else gap.offsets


def of_records(name: str, logs: Logs, *, final: bool, is_copying: bool) -> Iterator[str]:
    """Describe the offsets that a cluster lacks. `is_copying` is whether a copier will follow deletions."""
    theirs, ours = logs.theirs, logs.ours
    lost = logs.unavailable_in(ours)
    # An empty target has not moved its log start yet, so it also lacks the offsets after its end.
    not_copied = logs.unavailable_in(range(ours.start if ours else theirs.stop))
    expired = range(theirs.start, min(ours.start, theirs.stop))
    for offsets, is_named, text in (
        (logs.purged, final or not is_copying, "the source has deleted {}, which the target still has"),
        (lost, True, "the source has lost {}, which the target keeps"),
        (not_copied, True, "the source has lost {}, which the target lacks too"),
        # Each cluster applies retention at its own pace. Until a promotion, DeletedInTarget reports other deletions.
        (expired, final, "the target has deleted {}, which the source still has"),
        (range(max(ours.stop, theirs.start), theirs.stop), final, "only the source has {}"),
        (range(max(theirs.stop, ours.start), ours.stop), True, "only the target has {}"),
    ):
        if offsets and is_named:
            yield f"{name}: {text.format(f'offsets {offsets.start} to {offsets.stop - 1}')}"


def of_settings(
    topic: str,
    theirs: Mapping[str, rules.Setting],
    wanted: Mapping[str, str],
    ours: Mapping[str, rules.Setting],
) -> Iterator[str]:
    """Describe the settings that differ, if they are always copied or if either topic sets them."""
    explicit = {name for name, setting in (*theirs.items(), *ours.items()) if setting.is_explicit}
    for name in sorted(filter(rules.is_copied, explicit | wanted.keys())):
        in_source = wanted.get(name, theirs[name].value if name in theirs else "unset")
        in_target = ours[name].value if name in ours else "unset"
        if in_source != in_target:
            yield f"{topic}: {name} is {in_source} in the source and {in_target} in the target"


def of_group(
    theirs: Committed | None, ours: Committed | None, source_end: int | None, *, final: bool
) -> str | None:
    """Describe how a group's position in one partition differs. The result has a `{}` for the partitions."""
    if theirs is None:
        return (
            ours
            and "has offsets only in the target, for {}; if they were deleted in the source, delete them here"
        )
    if source_end is not None and theirs.offset > source_end:
        return "is beyond the source's end in {}, so auto.offset.reset applies only there; reset its offsets here"
    if ours is not None and ours.offset > theirs.offset:
        return "is ahead of the source in {}; if it was rewound there, reset its offsets here"
    if not final or ours == theirs:
        return None
    if ours is None:
        return "has offsets only in the source, for {}; set them here, or auto.offset.reset applies"
    if ours.offset < theirs.offset:
        return "is behind the source in {}, so it may read records again"
    return "has other commit metadata than in the source, for {}"


def of_acls(acls: BothAcls) -> Iterator[tuple[AclRule | None, str]]:
    """Describe the rules that only one cluster has. Each text comes with its rule, if it has one."""
    if (acls.theirs is None) != (acls.ours is None):
        yield None, f"ACLs: only the {'target' if acls.theirs is None else 'source'} has authorization"
    yield from omitted_acls(acls)
    for side, only_there in (("source", acls.missing), ("target", acls.surplus)):
        for rule in sorted(only_there):
            if rule.principal != NO_PRINCIPAL:
                yield rule, f"ACLs: only the {side} has {rule}"


def omitted_acls(acls: BothAcls) -> Iterator[tuple[AclRule, str]]:
    """Describe the source's rules that are never copied, because the target would reject them."""
    for rule in sorted(acls.selected - acls.wanted):
        yield rule, f"ACLs: {rule} is not copied, because its {rules.rejection_of(rule)}"
