"""Stores where lag and lost records are counted from, in partitions in which a group has not committed yet.

The coordinator does not know whether a new consumer starts at the beginning or at the end of a partition. In both cases,
the consumer must read the records that arrive later. The *join offset* is therefore the partition's end at the time when it
was first assigned. It stands in for the committed offset in metrics until the first commit. OffsetFetch never returns it.

No client waits for a join offset, so it changes in memory first and is written to `__consumer_offsets` afterwards. If a
failover loses the record, the next coordinator notes the partition's end again.
"""

from collections.abc import Mapping
from itertools import islice

from strandline_broker.group.outbox import Outbox
from strandline_broker.group.records import OffsetKey, OffsetValue, encode_join_key, encode_offset_value


class JoinOffsets:
    """The join offsets of one shard, and which of their changes the log still lacks."""

    def __init__(self) -> None:
        self._groups: dict[str, dict[OffsetKey, OffsetValue]] = {}
        # The keys whose latest change is not in the log. The set is ordered, which keeps the simulator deterministic.
        self._unstored: dict[OffsetKey, None] = {}
        # The keys that may have a record in the log, and therefore need a tombstone.
        self._in_log: set[OffsetKey] = set()

    @property
    def count(self) -> int:
        """The number of join offsets."""
        return sum(map(len, self._groups.values()))

    @property
    def unstored_count(self) -> int:
        """The number of changes that the log lacks."""
        return len(self._unstored)

    def group_ids(self) -> list[str]:
        """Return the groups that have join offsets."""
        return list(self._groups)

    def of_group(self, group_id: str) -> Mapping[OffsetKey, OffsetValue]:
        """Return a group's join offsets."""
        return self._groups.get(group_id, {})

    def get(self, key: OffsetKey) -> OffsetValue | None:
        """Return a join offset."""
        return self.of_group(key.group_id).get(key)

    def put(self, key: OffsetKey, value: OffsetValue) -> None:
        """Set a join offset."""
        self._groups.setdefault(key.group_id, {})[key] = value
        self._unstored[key] = None

    def pop(self, key: OffsetKey) -> OffsetValue | None:
        """Remove a join offset and return it. This runs for every committed offset, so it must stay cheap."""
        offsets = self._groups.get(key.group_id)
        if offsets is None or key not in offsets:
            return None
        value = offsets.pop(key)
        if not offsets:
            del self._groups[key.group_id]
        if key in self._in_log:
            self._unstored[key] = None
        else:
            self._unstored.pop(key, None)
        return value

    def replay(self, key: OffsetKey, value: OffsetValue | None) -> None:
        """Apply a record from the log. None is a tombstone."""
        if value is None:
            self._in_log.discard(key)
            self.pop(key)
        else:
            self._in_log.add(key)
            self.put(key, value)
        self._unstored.pop(key, None)

    def write(self, limit: int, out: Outbox) -> None:
        """Append the oldest `limit` changes. If the append fails, they become unstored again."""
        keys = dict.fromkeys(islice(self._unstored, limit))
        for key in keys:
            del self._unstored[key]
            value = self.get(key)
            if value is None:
                self._in_log.discard(key)
            else:
                self._in_log.add(key)
            out.record(encode_join_key(key), None if value is None else encode_offset_value(value))

        def retry_later(_error: object, _out: Outbox) -> None:
            self._unstored.update(keys)
            self._in_log.update(keys)

        out.when_failed(retry_later)
