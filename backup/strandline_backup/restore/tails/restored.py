"""Applies the source's tails for either recovery target, and tells the rest of the restore what they have added."""

import contextlib
from collections.abc import Callable, Iterator, Sequence

from strandline_backup.restore.basis import AtPoint
from strandline_backup.restore.plan import Choice, FoundPartition, FoundTopic
from strandline_backup.restore.point_restore import Rewound
from strandline_backup.restore.source import Source
from strandline_backup.restore.tails.after_uploads import UploadExtension
from strandline_backup.restore.tails.at_tail import ChainRestore
from strandline_backup.restore.tails.extender import Extender, id_of
from strandline_backup.restore.tails.listing import NEVER_IN_TAILS, TailListing, TailMark
from strandline_tiered.formats.keys import PartitionKeys
from strandline_tiered.formats.lags import Lags
from strandline_tiered.formats.point_cut import OpenTransaction
from strandline_tiered.formats.restore_point import PartitionId, Point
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
        self.point = point
        self._newest = newest
        self._extender = Extender(source, point, newest, choice)
        self._uploads: UploadExtension | None = None
        self._chain: Chain | None = None
        """The tails that were applied to the point. It is None unless a point is restored."""

    @property
    def bucket(self) -> ObjectStore:
        """The source's bucket, with the segments that were built from the tails."""
        return self._extender.bucket

    def close(self) -> None:
        """Free the scratch space."""
        self._extender.close()

    @contextlib.contextmanager
    def closing_on_error(self) -> Iterator[None]:
        """Free the scratch space if the block raises an exception."""
        try:
            yield
        except BaseException:
            self.close()
            raise

    async def extend_newest(
        self, applies: Callable[[PartitionId], bool] = lambda _: True
    ) -> list[FoundTopic]:
        """Return the topics with all uploads, and with the tails and offsets of the partitions that `applies` accepts."""
        return await self._extend_uploads(self._newest, applies)

    async def extend_point(self, chain: Chain, at_point: Rewound) -> tuple[list[FoundTopic], AtPoint]:
        """Return the topics at the chosen cut of the point's chain. Also raises like `ChainRestore.run`."""
        assert self.point is not None
        topics, basis = await ChainRestore(self._extender, self.point, self._newest).run(
            chain, at_point, self.readable
        )
        self._chain, uncovered = basis.chain, basis.point.uncovered
        if any(map(self._may_be_in_tails, uncovered)):
            topics = await self._extend_uploads(topics, uncovered.__contains__)
        return topics, basis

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
        return self.point is None or self.point.uncovered.get(partition) not in NEVER_IN_TAILS

    async def extend_again(self, stored: FoundPartition) -> FoundPartition:
        """Extend a partition that no point fixes, after its manifest was read again."""
        return stored if self._uploads is None else await self._uploads.extend(stored)

    def open_at_end(self, keys: PartitionKeys) -> tuple[OpenTransaction, ...] | None:
        """After `extend_newest`, the open transactions at a partition's last tail, or None if it ends before that."""
        assert self._uploads is not None
        if keys in self._uploads.incomplete:
            return None
        goal = self._uploads.goals.get(id_of(keys))
        return () if goal is None else goal.end.open_transactions

    async def listed_mark(self) -> TailMark:
        """Return how far the source had got when its tails were listed."""
        point, name, source = self.point, self.listing.highest_name, self._extender.source
        mark = TailMark() if point is None else TailMark(point.name, point.ends or {})
        if name is None or (point is not None and name < point.name):
            return mark
        return await mark.moved_to(source.bucket, source.cluster_id, name)

    @property
    def problem(self) -> str:
        """Why a tail was not used, as a clause that names a key. It is empty if all needed tails were used."""
        if self._chain is not None and self._chain.problem:
            return self._chain.problem
        if self._uploads is None:
            return self.listing.problem if self._chain is None else ""
        return self._uploads.problem if self._chain is None or self.incomplete else ""

    @property
    def incomplete(self) -> list[PartitionKeys]:
        """The partitions that no point fixes, and that end before their last tail."""
        return sorted(self._uploads.incomplete) if self._uploads is not None else []

    @property
    def complete_tail(self) -> StoredTail | None:
        """After `extend_newest`, the highest tail, if the restore has all its records and no point is higher."""
        if self._chain is not None or self._uploads is None or self.incomplete:
            return None
        tail = self._uploads.highest
        is_below_point = tail is not None and self.point is not None and tail.head.name < self.point.name
        return None if is_below_point else tail

    @property
    def lagging(self) -> Lags:
        """After `extend_newest`, the partitions that lag in the highest tail, or in the point if that is higher."""
        if self._uploads is None:
            return {}
        tail, point = self._uploads.highest, self.point
        if point is not None and (tail is None or tail.head.name < point.name):
            return point.lagging
        return {} if tail is None else tail.lagging

    @property
    def readable(self) -> list[TailHead]:
        """The listed tails in which no damage was found, in ascending order."""
        damaged = self._extender.download.damaged
        return [head for name, head in self.listing.whole.items() if name not in damaged]

    @property
    def are_expected(self) -> bool:
        """Whether the listing or the point shows that the source takes tails."""
        has_ends = self.point is not None and self.point.ends is not None
        return has_ends or self.listing.highest_name is not None
