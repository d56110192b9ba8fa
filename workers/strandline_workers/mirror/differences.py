"""Describes how a target differs from its source, given the values that `comparison` has read. Pure.

Each function takes the current state of both clusters, and returns sentences for the user. The functions send no
requests, and do not try to find the cause of a difference.

`final` is true for the comparison of a promotion. Only then is the *lag* reported, which is everything that a running
copier would be about to copy. For example, if the source ends at offset 120 and the target at 100, only a final comparison
reports that the target lacks offsets 100 to 119.
"""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from strandline_client.kafka.model import Extent, Setting
from strandline_client.kafka.requests.groups import Committed
from strandline_client.reading import gaps
from strandline_client.reading.gaps import Cause
from strandline_cluster.access.acl import NO_PRINCIPAL, AclRule
from strandline_workers.mirror import rules
from strandline_workers.mirror.acls import BothAcls


class Logs(NamedTuple):
    """The offsets of one partition in both clusters."""

    source: Extent
    target_offsets: range
    """The readable offsets of the target."""
    cut: int | None
    """The end of a topic copy. The source's later offsets do not count."""

    @property
    def source_offsets(self) -> range:
        """The readable offsets of the source."""
        end = self.source.end if self.cut is None else min(self.source.end, self.cut)
        return range(self.source.readable_from, end)

    @property
    def purged(self) -> range:
        """The offsets that the source has deleted and the target still has."""
        gap = gaps.first_gap(self.target_offsets, self.source)
        return gap.offsets if gap is not None and gap.cause is Cause.DELETED else range(0)

    def unavailable_in(self, offsets: range) -> range:
        """Return those of the offsets that belong to the source's log, but that it cannot serve."""
        gap = gaps.unavailable_in(offsets, self.source)
        return range(0) if gap is None else gap.offsets


def of_records(name: str, logs: Logs, *, final: bool, is_copying: bool) -> Iterator[str]:
    """Describe the offsets of one partition that either cluster lacks.

    `is_copying` is whether a running copier repeats the source's deletions in the target. If so, records that only the
    source has deleted count as lag.
    """
    source, target = logs.source_offsets, logs.target_offsets

    def describe(offsets: range, template: str) -> Iterator[str]:
        if offsets:
            span = f"offsets {offsets.start} to {offsets.stop - 1}"
            yield f"{name}: {template.format(span)}"

    if final or not is_copying:
        yield from describe(logs.purged, "the source has deleted {}, which the target still has")
    yield from describe(logs.unavailable_in(target), "the source has lost {}, which the target keeps")
    # An empty target has not moved its log start yet, so it also lacks the offsets after its end.
    not_copied = range(target.start if target else source.stop)
    yield from describe(logs.unavailable_in(not_copied), "the source has lost {}, which the target lacks too")
    if final:
        # Each cluster applies retention at its own pace. Until a promotion, DeletedInTarget reports other deletions.
        expired = range(source.start, min(target.start, source.stop))
        yield from describe(expired, "the target has deleted {}, which the source still has")
        lag = range(max(target.stop, source.start), source.stop)
        yield from describe(lag, "only the source has {}")
    beyond_source = range(max(source.stop, target.start), target.stop)
    yield from describe(beyond_source, "only the target has {}")


def of_settings(
    topic: str,
    source: Mapping[str, Setting],
    wanted: Mapping[str, str],
    target: Mapping[str, Setting],
) -> Iterator[str]:
    """Describe the settings that differ, if they are always copied or if either topic sets them."""
    explicit = {name for name, setting in (*source.items(), *target.items()) if setting.is_explicit}
    for name in sorted(filter(rules.is_copied, explicit | wanted.keys())):
        in_source = wanted.get(name, source[name].value if name in source else "unset")
        in_target = target[name].value if name in target else "unset"
        if in_source != in_target:
            yield f"{topic}: {name} is {in_source} in the source and {in_target} in the target"


def of_group(
    source: Committed | None, target: Committed | None, source_end: int | None, *, final: bool
) -> str | None:
    """Describe how a group's position in one partition differs, or return None if there is nothing to report.

    `source` or `target` is None if the group has no offset there, and `source_end` is None if it is unknown. The result
    is a template with `{}` for the partitions, so that the caller can list all that differ alike in one sentence.
    """
    if source is None:
        if target is None:
            return None
        return "has offsets only in the target, for {}; if they were deleted in the source, delete them here"
    if source_end is not None and source.offset > source_end:
        return "is beyond the source's end in {}, so auto.offset.reset applies only there; reset its offsets here"
    if target is not None and target.offset > source.offset:
        return "is ahead of the source in {}; if it was rewound there, reset its offsets here"
    if not final or target == source:
        return None
    if target is None:
        return "has offsets only in the source, for {}; set them here, or auto.offset.reset applies"
    if target.offset < source.offset:
        return "is behind the source in {}, so it may read records again"
    return "has other commit metadata than in the source, for {}"


def of_acls(acls: BothAcls) -> Iterator[tuple[AclRule | None, str]]:
    """Describe the rules that only one cluster has. Each text comes with its rule, if it has one."""
    if (acls.in_source is None) != (acls.in_target is None):
        yield None, f"ACLs: only the {'target' if acls.in_source is None else 'source'} has authorization"
    yield from omitted_acls(acls)
    for side, only_there in (("source", acls.missing), ("target", acls.surplus)):
        for rule in sorted(only_there):
            if rule.principal != NO_PRINCIPAL:
                yield rule, f"ACLs: only the {side} has {rule}"


def omitted_acls(acls: BothAcls) -> Iterator[tuple[AclRule, str]]:
    """Describe the source's rules that are never copied, because the target would reject them."""
    for rule in sorted(acls.selected - acls.wanted):
        yield rule, f"ACLs: {rule} is not copied, because its {rules.rejection_of(rule)}"
