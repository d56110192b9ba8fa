"""Finds the log to which each entry of a checkpoint belongs, when a broker starts.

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

Checkpoints from before format version 9 have no topic ids, so their entries keep their keys.
"""

from __future__ import annotations

from collections.abc import Mapping
from uuid import UUID

from strandline_broker.log.checkpoints import OffsetEntries, TopicPartition
from strandline_broker.log.names import hidden_log_key, is_hidden_key


class Inventory:
    """The logs of a data directory: those that have a directory, and those that only a checkpoint lists."""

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
