"""Derives the catalog's records from the directories and checkpoints that a broker finds when it starts.

A checkpoint lists logs by their keys, which correspond to directory names. A directory is renamed when its topic is deleted
or undeleted, and a crash may come before the next checkpoint. A directory may also have been removed, emptied or replaced
while the broker was down. So the topic id of an entry decides where the entry belongs, and its key is only a hint.

For example, an entry says that `orders-0` with topic id A has reached offset 500:

| the directories | the entry belongs to |
|---|---|
| `orders-0` has id A | that directory |
| `orders-0.<A>-stray` has id A | that directory |
| neither has id A | a *missing* log with the key of `orders-0` |
| the same, but `orders-0` has id B | a missing log with the hidden key |

Checkpoints from before format version 9 have no topic ids, so their entries keep their keys. If such a log is missing,
`attribute_losses` guesses its topic from the partitions that are assigned to the broker.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple
from uuid import UUID

from strandline_broker.log.directory.catalog import Catalog, DirectoryState, LogRecord
from strandline_broker.log.names import hidden_log_key, is_hidden_key
from strandline_broker.log.state.checkpoints import (
    CLEANER_OFFSETS,
    HIGH_WATERMARKS,
    LOG_STARTS,
    RECOVERY_POINTS,
    OffsetEntries,
    TopicPartition,
)


class AssignedLog(NamedTuple):
    """A partition of which this broker should have a log, whether its topic is visible or hidden."""

    topic: str
    partition: int
    topic_id: UUID


def build_records(
    directories: Mapping[TopicPartition, UUID | None], stored: Mapping[str, OffsetEntries]
) -> list[LogRecord]:
    """Return a record for each directory, and for each missing log.

    `directories` has the topic id in each directory that is not blank, or None if the id cannot be read. `stored` has the
    content of each checkpoint file.
    """
    matcher = _EntryMatcher(directories)
    points = matcher.match(stored[RECOVERY_POINTS])
    high_watermarks = matcher.match(stored[HIGH_WATERMARKS])
    records = []
    for key, topic_id in directories.items():
        # The other two files have no topic ids, so their entries under an outdated key belong to another log.
        is_outdated = key in matcher.outdated_keys
        record = LogRecord(
            key,
            DirectoryState.UNIDENTIFIED if topic_id is None else DirectoryState.IDENTIFIED,
            matcher.unidentified.get(key, topic_id),
            closed_recovery_point=points.get(key),
            high_watermark=high_watermarks.get(key),
            closed_start=None if is_outdated else stored[LOG_STARTS].offsets.get(key),
            cleaned_offset=None if is_outdated else stored[CLEANER_OFFSETS].offsets.get(key),
        )
        records.append(record)
    for key, topic_id in matcher.missing.items():
        # With `flush: Replicated`, a log may have a high watermark long before its first sync.
        lost_at = points.get(key) or high_watermarks[key]
        records.append(LogRecord(key, DirectoryState.MISSING, topic_id, lost_at=lost_at))
    return records


def has_directory(catalog: Catalog, log: AssignedLog) -> bool:
    """Return whether a partition's log is in its visible or hidden directory. No other name would ever be opened for it."""
    keys = ((log.topic, log.partition), hidden_log_key(*log))
    return any(catalog.id_in_directory(key) == log.topic_id for key in keys)


def match_late_ids(catalog: Catalog, assigned: Iterable[AssignedLog]) -> list[TopicPartition]:
    """Check the visible directories against the entries that were taken for missing logs of the same partitions.

    That happens if a topic was undeleted after the last checkpoint, and the first read of its id failed. A directory whose
    id is still unknown is presumed to belong to the first assigned topic with its name, because a false loss is safer than
    a hidden one. Returns the keys of the checked directories.
    """
    reached = {
        record.partition_id: record.lost_at for record in catalog.missing() if record.topic_id is not None
    }
    presumed_ids: dict[TopicPartition, UUID] = {}
    checked_keys = []
    for log in assigned:
        key = (log.topic, log.partition)
        presumed_id = presumed_ids.setdefault(key, log.topic_id)
        offset, record = reached.get((log.topic_id, log.partition)), catalog.get(key)
        if offset is None or record is None or not record.is_occupied:
            continue
        if (record.topic_id or presumed_id) == log.topic_id:
            catalog.expect_offset(record, offset)
            checked_keys.append(key)
    return checked_keys


def attribute_losses(catalog: Catalog, absent: Iterable[AssignedLog]) -> list[TopicPartition]:
    """Count a missing log without a topic id against each partition in `absent` to which it may have belonged.

    The first such partition gets the log's key, and the others get their hidden keys. Returns the keys that were given.
    """
    missing = {record.key: record for record in catalog.missing()}
    keys_without_ids = {key for key, record in missing.items() if record.topic_id is None}
    attributed_keys = []
    for log in absent:
        hidden_key = hidden_log_key(*log)
        listed_key = hidden_key if hidden_key in missing else (log.topic, log.partition)
        if listed_key not in keys_without_ids or _appears_hidden(catalog, listed_key):
            continue
        listed = missing[listed_key]
        assert listed.lost_at is not None
        record = listed if listed.topic_id is None else catalog.get_or_add(hidden_key)
        catalog.note_missing(record, log.topic_id, listed.lost_at)
        attributed_keys.append(record.key)
    return attributed_keys


def _appears_hidden(catalog: Catalog, key: TopicPartition) -> bool:
    """Return whether a log with records that had this key seems to have been hidden since the last checkpoint."""
    _, partition = key
    for record in catalog.identified():
        other_id, other_partition = record.partition_id
        if other_partition != partition or record.key != hidden_log_key(*key, other_id):
            continue
        # A lost log has dropped its high watermark, but its entry has shown the loss.
        has_high_watermark = record.high_watermark is not None or record.lost_at is not None
        is_listed = record.closed_recovery_point is not None and has_high_watermark
        if not is_listed and (record.log is None or record.log.end_offset > 0):
            return True
    return False


class _EntryMatcher:
    """Finds the log to which each entry of a checkpoint belongs."""

    def __init__(self, directories: Mapping[TopicPartition, UUID | None]) -> None:
        """`directories` has the topic id in each log's directory, or None if the id cannot be read."""
        self._directories = directories
        # The key of each log, by its hidden key, which a deletion or an undelete does not change.
        self._keys = {
            _hidden_key(key, topic_id): key for key, topic_id in directories.items() if topic_id is not None
        }
        self.missing: dict[TopicPartition, UUID | None] = {}
        """The topic id of each log that has an entry but no directory, or None if the entry has no id."""
        self.unidentified: dict[TopicPartition, UUID | None] = {
            key: None for key, topic_id in directories.items() if topic_id is None
        }
        """The directories whose topic id cannot be read, each with the id of its entry, if there is one."""
        self.outdated_keys: set[TopicPartition] = set()
        """The keys under which the checkpoints list a log that now has another key."""

    def match(self, entries: OffsetEntries) -> dict[TopicPartition, int]:
        """Return a checkpoint's offsets by the current keys of their logs, and record the logs that are missing."""
        offsets: dict[TopicPartition, int] = {}
        for listed_key, offset in entries.offsets.items():
            topic_id = entries.topic_ids.get(listed_key)
            key = listed_key if topic_id is None else self._current_key(listed_key, topic_id)
            if key != listed_key:
                self.outdated_keys.add(listed_key)
                if entries.topic_ids.get(key) == topic_id:
                    continue  # that directory has its own entry, so it is a second copy
            if topic_id is not None and key in self.unidentified:
                self.unidentified[key] = topic_id
            if offset > 0 and key not in self._directories:
                self._add_missing(key, topic_id)
            offsets[key] = max(offset, offsets.get(key, 0))
        return offsets

    def _current_key(self, listed_key: TopicPartition, topic_id: UUID) -> TopicPartition:
        hidden_key = _hidden_key(listed_key, topic_id)
        owner_id = self._directories.get(listed_key) or self.missing.get(listed_key)
        if owner_id == topic_id:
            return listed_key
        if hidden_key in self._keys:
            return self._keys[hidden_key]
        if is_hidden_key(listed_key):
            return listed_key
        # The name of a hidden directory identifies its topic, even if the id inside cannot be read.
        if owner_id is not None or hidden_key in self._directories:
            return hidden_key
        return listed_key

    def _add_missing(self, key: TopicPartition, topic_id: UUID | None) -> None:
        if topic_id is None:
            self.missing.setdefault(key, None)
            return
        self.missing[key] = topic_id
        self._keys[_hidden_key(key, topic_id)] = key


def _hidden_key(key: TopicPartition, topic_id: UUID) -> TopicPartition:
    return key if is_hidden_key(key) else hidden_log_key(*key, topic_id)
