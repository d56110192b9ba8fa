"""Applies the source's tails for either recovery target, and tells the rest of the restore what they have added."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from strandline_cli.restore.source import Source
from strandline_cli.restore.tails.after_uploads import UploadExtension
from strandline_cli.restore.tails.at_tail import AtTail, ChainRestore
from strandline_cli.restore.tails.extender import Extender
from strandline_cli.restore.tails.listing import NEVER_IN_TAILS, TailListing, TailMark
from strandline_tiered.formats.keys import PartitionKeys
from strandline_tiered.formats.restore_point import PartitionId, Point
from strandline_tiered.restore.plan import Choice, FoundPartition, FoundTopic
from strandline_tiered.restore.point_restore import AtPoint
from strandline_tiered.stores.object_store import ObjectStore
from strandline_tiered.tails.chain import Chain
from strandline_tiered.tails.tail import StoredTail, TailHead


class RestoredTails:
    """The tails of one attempt. Call `extend_newest` or `extend_point` once, and `close` after the copy.

    `point` is the source's restore point unless that is unreadable or withdrawn, and `newest` is the result of
    `read_cluster`. Only the topics that `choice` includes are extended. The methods raise ObjectStoreError.
    """

    def __init__(
        self,
        source: Source,
        point: Point | None,
        listing: TailListing,
        newest: Sequence[FoundTopic],
        choice: Choice,
    ) -> None:
        self.listing = listing
        self._point = point
        self._newest = newest
        self._extender = Extender(source, point, newest, choice)
        self._uploads: UploadExtension | None = None
        self.chain: Chain | None = None
        """The tails that were applied to the point. It is None unless a point is restored."""

    @property
    def bucket(self) -> ObjectStore:
        """The source's bucket, with the segments that were built from the tails."""
        return self._extender.bucket

    def close(self) -> None:
        """Free the scratch space."""
        self._extender.close()

    async def extend_newest(self) -> list[FoundTopic]:
        """Return the topics with all uploads, all tails that continue them, and the newest offsets."""
        return await self._extend_uploads(self._newest, lambda _: True)

    async def extend_point(self, chain: Chain, at_point: AtPoint) -> AtTail:
        """Return the topics at the newest usable tail of the point's chain. Also raises like `at_point`."""
        assert self._point is not None
        at_tail = await ChainRestore(self._extender, self._point, self._newest).run(chain, at_point)
        self.chain, uncovered = at_tail.chain, at_tail.point.uncovered
        if not any(map(self._may_be_in_tails, uncovered)):
            return at_tail
        topics = await self._extend_uploads(at_tail.state.topics, uncovered.__contains__)
        return at_tail._replace(state=at_tail.state._replace(topics=topics))

    async def _extend_uploads(
        self, topics: Sequence[FoundTopic], applies: Callable[[PartitionId], bool]
    ) -> list[FoundTopic]:
        self._uploads = UploadExtension(
            self._extender,
            self.listing,
            lambda partition: applies(partition) and self._may_be_in_tails(partition),
        )
        return await self._uploads.run(topics)

    def _may_be_in_tails(self, partition: PartitionId) -> bool:
        return self._point is None or self._point.uncovered.get(partition) not in NEVER_IN_TAILS

    async def extend_again(self, stored: FoundPartition) -> FoundPartition:
        """Extend a partition that no point fixes, after its manifest was read again."""
        return stored if self._uploads is None else await self._uploads.extend(stored)

    async def listed_mark(self) -> TailMark:
        """Return how far the source had got when its tails were listed."""
        point, name, source = self._point, self.listing.highest_name, self._extender.source
        mark = TailMark() if point is None else TailMark(point.name, point.ends or {})
        if name is None or (point is not None and name < point.name):
            return mark
        return await mark.moved_to(source.bucket, source.cluster_id, name)

    def has_skipped(self, topic: FoundTopic) -> bool:
        """Whether the source has tails, and they were not applied to a topic."""
        return bool(self.listing.whole) and topic.keys.topic_id not in self._extender.topics

    @property
    def problem(self) -> str:
        """Why a tail was not used, as a clause that names a key. It is empty if all needed tails were used."""
        if self.chain is not None and self.chain.problem:
            return self.chain.problem
        if self._uploads is None:
            return self.listing.problem if self.chain is None else ""
        return self._uploads.problem if self.chain is None or self.incomplete else ""

    @property
    def incomplete(self) -> list[PartitionKeys]:
        """The partitions that no point fixes, and that end before their last tail."""
        return sorted(self._uploads.incomplete) if self._uploads is not None else []

    @property
    def complete_tail(self) -> StoredTail | None:
        """After `extend_newest`, the highest tail, if the restore has all its records and no point is higher."""
        if self.chain is not None or self._uploads is None or self.incomplete:
            return None
        tail = self._uploads.highest
        is_below_point = tail is not None and self._point is not None and tail.head.name < self._point.name
        return None if is_below_point else tail

    @property
    def readable(self) -> list[TailHead]:
        """The listed tails in which no damage was found, in ascending order."""
        damaged = self._extender.download.damaged
        return [head for name, head in self.listing.whole.items() if name not in damaged]

    @property
    def are_expected(self) -> bool:
        """Whether the listing or the point shows that the source takes tails."""
        has_ends = self._point is not None and self._point.ends is not None
        return has_ends or self.listing.highest_name is not None
