"""Finds out from the partitions' leaders whether a topic has ever had a record, and whether groups read it.

A deleted topic can be brought back, or *undeleted*, until it is purged. A new topic may have taken its name meanwhile,
for example because a client created it automatically. The controller may replace the new topic only if that topic has
never had a record (see `topics.undelete`).

The store does not have this fact. A partition has never had a record if its log ends at offset 0, whatever retention has
deleted since. A topic counts as empty only if the current leader of every partition reports that.

A running consumer would keep its position in the new topic after the replacement, and so repeat or skip records. For an
empty topic, the coordinators of all groups must therefore report which groups have members on it.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

from strandline_cluster.model import MALFORMED
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_operator.controller.world import RecordCheck, TopicSets

if TYPE_CHECKING:
    from strandline_operator.controller.runtime.broker_http import Fetch
    from strandline_operator.controller.runtime.loop import Controller

logger = logging.getLogger(__name__)

INTERVAL_S: Final = 1.0
"""The time between two rounds. Each round checks the topics that currently block an undelete."""
MAX_TOPICS: Final = 64
"""The number of topics that one round checks. The others follow in later rounds."""

Rows = Sequence[Mapping[str, Any]]
"""A broker's rows of `/v1/partitions`."""


class RecordChecker:
    """Checks the topics that the controller of one Cluster wants to replace, and reports the results to it."""

    def __init__(self, controller: Controller, fetch: Fetch, now_ms: Callable[[], int]) -> None:
        self._controller = controller
        self._fetch = fetch
        self._now_ms = now_ms
        # The topics that are known to have had a record. That never changes, so they are not checked again.
        self._nonempty_topics: dict[UUID, RecordCheck] = {}
        # The wall-clock time of each topic's last check, so that topics without a result take turns.
        self._tried_at_ms: dict[UUID, int] = {}

    async def run(self) -> None:
        """Check until cancelled. Never raises because of a broker."""
        while True:
            await asyncio.sleep(INTERVAL_S)
            await self.poll()

    async def poll(self) -> None:
        """Run one round. It sends no request unless an undelete waits."""
        wanted = {sets.topic_id: sets for sets in self._controller.topics_to_replace()}
        self._nonempty_topics = {
            topic_id: check for topic_id, check in self._nonempty_topics.items() if topic_id in wanted
        }
        self._tried_at_ms = {topic_id: self._tried_at_ms.get(topic_id, 0) for topic_id in wanted}
        unknown = [topic_id for topic_id in wanted if topic_id not in self._nonempty_topics]
        due = sorted(unknown, key=lambda topic_id: self._tried_at_ms[topic_id])[:MAX_TOPICS]
        checks = await asyncio.gather(*(self._check(wanted[topic_id]) for topic_id in due)) if due else []
        # An empty topic can get a record at any time, so such a result is reported only for this round.
        empty: dict[UUID, RecordCheck] = {}
        for topic_id, check in zip(due, checks, strict=True):
            if check is None:
                continue
            if check.has_records:
                self._nonempty_topics[topic_id] = check
            else:
                empty[topic_id] = check
        self._controller.reports.set_record_checks(self._nonempty_topics | empty)

    async def _check(self, sets: TopicSets) -> RecordCheck | None:
        """Query the leaders of a topic. Return None if their reports are incomplete or malformed."""
        started_at_ms = self._now_ms()
        self._tried_at_ms[sets.topic_id] = started_at_ms
        leaders = sorted({state.leader for slice_ in sets.slices for state, _ in slice_.groups})
        reports = await asyncio.gather(*(self._request_rows(leader, sets.topic_name) for leader in leaders))
        try:
            result = has_records(sets, dict(zip(leaders, reports, strict=True)))
            readers = await self._find_readers(sets.topic_name) if result is False else ()
        except MALFORMED as error:
            logger.debug("a report on topic %s is malformed: %r", sets.topic_name, error)
            return None
        if result is None or readers is None:
            return None
        return RecordCheck(result, started_at_ms, readers)

    async def _find_readers(self, topic_name: str) -> tuple[str, ...] | None:
        """Return the groups that have members on a topic, or None if a coordinator's report is needed and missing."""
        view = self._controller.view
        offsets_topic = view.topic_by_name(CONSUMER_OFFSETS)
        if offsets_topic is None:
            return ()  # no group exists
        leaders = {index: state.leader for index, state in offsets_topic.partitions()}
        coordinators = sorted(set(leaders.values()))
        path = f"/v1/readers?topic={topic_name}"
        reports = await asyncio.gather(*(self._request(broker_id, path) for broker_id in coordinators))
        readers = {str(group) for report in reports for group in report.get("groups", ())}
        searched = {
            (index, broker_id)
            for broker_id, report in zip(coordinators, reports, strict=True)
            for index in report.get("offsetsPartitions", ())
        }
        return tuple(sorted(readers)) if readers or leaders.items() <= searched else None

    async def _request_rows(self, broker_id: int, topic_name: str) -> Rows:
        """Return a broker's rows for a topic, or none if the request fails."""
        document = await self._request(broker_id, f"/v1/partitions?topic={topic_name}")
        return tuple(document.get("partitions", ()))

    async def _request(self, broker_id: int, path: str) -> Mapping[str, Any]:
        """Return a broker's report, which is empty if the request fails."""
        lease = self._controller.view.leases.get(broker_id)
        if lease is None:
            return {}
        try:
            return await self._fetch(lease, path) or {}
        except (OSError, ValueError) as error:
            logger.debug("broker %d did not report %s: %r", broker_id, path, error)
            return {}


def has_records(sets: TopicSets, rows_by_broker: Mapping[int, Rows]) -> bool | None:
    """Return whether a topic has ever had a record, according to the rows that its leaders have reported.

    One partition with a record is enough for True. False needs a current report from the leader of every partition.
    Otherwise the result is None, which means unknown. Raises one of the `MALFORMED` errors if a row is invalid.
    """
    leader_rows = {
        (broker_id, row["partition"]): row
        for broker_id, rows in rows_by_broker.items()
        for row in rows
        if row["role"] == "leader"
    }
    is_complete = True
    for slice_ in sets.slices:
        for number, state in enumerate(slice_.partitions, slice_.first_partition):
            row = leader_rows.get((state.leader, number))
            # A recovering leader may have lost its log, and has not yet read the bucket.
            if row is None or row["leaderEpoch"] != state.leader_epoch or state.recovering:
                is_complete = False
            elif row["logEndOffset"] > 0:
                return True
    return False if is_complete else None
