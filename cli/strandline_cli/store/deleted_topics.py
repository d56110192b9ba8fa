"""Finds the deleted topics of `strandline dev` that can still be undeleted.

A deleted topic keeps its records for a grace period, after which they are purged. Kafka's protocol does not show such
a topic, so this module reads the cluster's store. Commands use the result to tell the user how to get a topic back, and
to warn that a new topic of the same name would prevent that.
"""

import shlex
from dataclasses import dataclass
from pathlib import Path

from strandline_cli.store.layout import DEFAULT_DATA_DIR
from strandline_cli.store.stored_cluster import read_local_world
from strandline_cluster.validation.quantity import format_time


@dataclass(frozen=True, slots=True)
class DeletedTopic:
    """The most recently deleted topic of a name that no other topic has taken."""

    name: str
    purge_at_ms: int
    """The wall-clock time until which the records are kept."""
    data_dir: Path
    """The cluster's data directory, which the suggested command must name."""

    @property
    def advice(self) -> str:
        """How to get the topic back."""
        return (
            f"topic {self.name} was deleted, and its records are kept until {format_time(self.purge_at_ms)}; "
            f"to get them back: {undelete_command(self.name, self.data_dir)}"
        )

    @property
    def replacement_warning(self) -> str:
        """The warning for a command that creates a topic of this name."""
        return f"a new topic {self.name} prevents an undelete while it exists. The earlier {self.advice}"


def undelete_command(name: str, data_dir: Path) -> str:
    """Return the command line that undeletes a topic."""
    options = [] if data_dir == Path(DEFAULT_DATA_DIR) else ["--data-dir", str(data_dir)]
    return shlex.join(("strandline", "topics", "undelete", name, *options))


def find_deleted(data_dir: Path) -> dict[str, DeletedTopic]:
    """Return, by name, the deleted topics whose records are not purged and whose name is still free."""
    world = read_local_world(data_dir)
    deleted = {}
    for name in sorted({sets.topic_name for sets in world.sets if sets.deleting}):
        newest = world.deleted_sets(name)[0]
        if world.live_sets(name) is None and newest.topic_id not in world.purged:
            deleted[name] = DeletedTopic(name, newest.purge_at_ms, data_dir)
    return deleted
