"""Reads and prints the rows of `strandline groups list`, with one row for each group.

`read_summaries` needs three steps: it lists the groups, describes them to get their members, and reads their offsets to
compute and diagnose their progress. `print_summaries` prints the result as a table.

The later steps can fail for a group that the first step has listed, if the user may not describe the group or its
coordinator does not respond. One such group must not hide all others. It still gets a row with its name, type and
state, and a warning explains why its lag is missing.
"""

import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from strandline_cli.client.admin.all_groups import AllGroups, GroupHealth, TopicProgress, progress_by_topic
from strandline_cli.client.admin.groups import SHARE, Group, GroupListing, no_group, total_lag
from strandline_cli.client.admin.losses import total_lost
from strandline_cli.commands.lag_table import print_with_losses
from strandline_cli.output import plural, warn
from strandline_client.text import note, short_age


@dataclass(frozen=True, slots=True)
class GroupSummary:
    """A group, with its progress summed over all its topics. A sum is None if it is unknown."""

    listing: GroupListing
    description: Group | None
    """The group with its members and its coordinator, or None if it could not be described."""
    progress_by_topic: Mapping[str, TopicProgress] | None
    """The group's progress in each topic that it reads, or None if its offsets could not be read."""
    health: GroupHealth

    @property
    def name(self) -> str:
        """The group's name."""
        return self.listing.name

    @property
    def topics(self) -> list[str]:
        """The topics that the group is known to read."""
        return list(self.progress_by_topic or ())

    @property
    def lag(self) -> int | None:
        """The records that the group has yet to read."""
        if self.progress_by_topic is None:
            return None
        return total_lag([topic.lag for topic in self.progress_by_topic.values()])

    @property
    def lost(self) -> int | None:
        """The records that were deleted before the group read them."""
        if self.progress_by_topic is None:
            return None
        return total_lost(topic.lost for topic in self.progress_by_topic.values())

    @property
    def skipped(self) -> int | None:
        """The records that existed when the group's consumers jumped over them."""
        if self.progress_by_topic is None:
            return None
        # Skipped records are summed by the same rule as lost ones: an unknown count does not hide a known one.
        return total_lost(topic.skipped for topic in self.progress_by_topic.values())

    def to_json(self) -> dict[str, Any]:
        """Return the document that `-o json` prints."""
        return {
            "group": self.name,
            "type": self.listing.type,
            "state": self.listing.state,
            "topics": self.topics,
            "lag": self.lag,
            "lost": self.lost,
            "skipped": self.skipped,
            **self.health.to_json(),
        }


def read_summaries(cluster: AllGroups, names: Sequence[str]) -> list[GroupSummary]:
    """Return the named groups, or all groups if `names` is empty, sorted by name.

    This prints a warning if the progress of some groups cannot be read. Raises ClickException for an unknown name.
    """
    listings = cluster.listings()
    for name in names:
        if name not in listings:
            raise no_group(name, listings)
    selected_names = sorted(names or listings)
    # If the user has named a group, a failure to describe it is an error. In a list of all groups, it is not.
    descriptions = cluster.describe([listings[name] for name in selected_names], skip_failed=not names)
    rows_by_group = cluster.partition_progress(descriptions)
    progress = {name: progress_by_topic(rows) for name, rows in rows_by_group.items()}
    health = cluster.health(descriptions, rows_by_group)
    omitted_count = len(selected_names) - len(progress)
    if omitted_count:
        warn(
            f"the lag of {plural(omitted_count, 'group')} is omitted, because it needs the permission Describe on the "
            "group and a response from the group's coordinator"
        )
    return [
        GroupSummary(
            listings[name], descriptions.get(name), progress.get(name), health.get(name, GroupHealth())
        )
        for name in selected_names
    ]


def print_summaries(groups: Sequence[GroupSummary], *, wide: bool) -> None:
    """Print the groups, those with findings first. The narrow table has TYPE only if there is a share group."""
    groups = sorted(groups, key=lambda group: not group.health.findings)
    columns = ["GROUP", "STATE", "LAG", "TOPICS"]
    if wide:
        columns += ["MEMBERS", "COORDINATOR", "TYPE", "IDLE"]
        rows = [[*_basic_cells(group), *_wide_cells(group)] for group in groups]
    elif any(group.listing.type == SHARE for group in groups):
        columns.append("TYPE")
        rows = [[*_basic_cells(group), group.listing.type] for group in groups]
    else:
        rows = [_basic_cells(group) for group in groups]
    if groups[0].health.findings:
        columns.append("FINDINGS")
        for row, group in zip(rows, groups, strict=True):
            row.append(",".join(group.health.findings) or None)
    print_with_losses(columns, rows, [group.lost for group in groups], [group.skipped for group in groups])
    _warn_about_unknown_lag(groups)
    for group in groups:
        if any(topic.has_uncommitted for topic in (group.progress_by_topic or {}).values()):
            note(
                f"{group.name} has no commit yet in some partitions, so their lag counts from the first record"
            )


def _basic_cells(group: GroupSummary) -> list[object]:
    """Return the cells GROUP, STATE, LAG and TOPICS."""
    return [group.name, group.listing.state, group.lag, ",".join(group.topics)]


def _wide_cells(group: GroupSummary) -> list[object]:
    """Return the cells MEMBERS, COORDINATOR, TYPE and IDLE."""
    description = group.description
    if description is None:
        return [None, None, group.listing.type, None]
    coordinator = "" if description.coordinator is None else description.coordinator
    idle = None if group.health.idle_ms is None else short_age(group.health.idle_ms)
    return [len(description.members), coordinator, description.type, idle]


def _warn_about_unknown_lag(groups: Sequence[GroupSummary]) -> None:
    """Warn about the groups that have no total lag because the lag of some partition is unknown, as when it is offline."""
    # `read_summaries` has already warned about the groups without any progress.
    names = [group.name for group in groups if group.progress_by_topic is not None and group.lag is None]
    if names:
        warn(
            f"the lag of {plural(len(names), 'group')} is unknown in some partitions; for the others, see: "
            f"strandline groups describe {shlex.quote(min(names))}"
        )
