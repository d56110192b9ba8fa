"""Checks that the data in a bucket is complete and intact, so that a user learns of damage before a restore.

The objects of a bucket refer to each other, and the check follows these references. A manifest names segment objects
and pages. A restore point names a manifest and an end offset for each partition. Its manifests may be older than the
newest ones. `tail_check` checks the tails that continue the point.

Verification only reads and needs no broker, but brokers may run meanwhile. A leader deletes objects that its newest
manifest no longer needs, which looks like damage to a check of an older manifest. An apparent problem is therefore
checked again if a newer manifest has appeared.

The default check compares each segment's size and footer with its entry. A *deep* check reads every byte (see
`segment_check` for both). At most `at_once` partitions and `at_once` objects are checked at a time.
"""

import contextlib
from collections.abc import AsyncIterator, Callable, Collection
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import NamedTuple
from uuid import UUID

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import (
    ManifestName,
    Name,
    OffsetsName,
    PageName,
    PartitionKeys,
    PointName,
    SegmentName,
    TopicKeys,
    points_prefix,
    tails_prefix,
)
from strandline_tiered.formats.manifest import Entry, Manifest, PageRef
from strandline_tiered.formats.point_pieces import PiecesRef
from strandline_tiered.formats.restore_point import Point, load_newest_point, load_parts
from strandline_tiered.formats.topic_manifest import FINAL
from strandline_tiered.protocol.newest_objects import load_newest_topic_manifest
from strandline_tiered.reading.inspection import (
    newest_manifest,
    read_manifest,
    read_offsets,
    read_page,
    read_topic_manifest,
    scan,
)
from strandline_tiered.reading.listing import Listing, PartitionListing, TopicListing
from strandline_tiered.reading.segment_check import MakeLogCheck, WrongIndex, check_deeply, check_segment
from strandline_tiered.reading.tail_check import ChainOverview, check_piece, check_tails
from strandline_tiered.stores.object_slots import OBJECTS_AT_ONCE, ObjectSlots
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore
from strandline_tiered.stores.workers import for_each
from strandline_tiered.tails.chain import load_pieces

LARGE_READS_AT_ONCE = 16
_ATTEMPTS = 5
"""The number of manifests of a partition, or of restore points, that are checked while newer ones keep appearing."""


class Finding(NamedTuple):
    """A finding about one object: damage, a note, or a check without a result. `meaning` is shown to the user."""

    key: str
    meaning: str
    is_damage: bool = True
    """False for a note about a harmless condition, such as an object that waits for deletion."""
    is_confirmed: bool = True
    """False if a running cluster kept replacing the objects. They are then known to be neither damaged nor intact."""


class PointCheck(NamedTuple):
    """The result of checking a cluster's highest restore point. Damage is reported as findings."""

    name: PointName | None
    """The last point that was checked, or None if there is no readable point."""
    is_confirmed: bool = True
    """False if each checked point seemed damaged, but was replaced during its check, which may explain the damage."""


@dataclass(slots=True)
class Totals:
    """Counts of the checked objects. `bytes_read` counts the data that a deep check read."""

    topics: int = 0
    partitions: int = 0
    manifests: int = 0
    pages: int = 0
    segments: int = 0
    offsets: int = 0
    """The number of readable snapshots of group offsets."""
    bytes_read: int = 0
    unreferenced: int = 0
    """The number of segments and pages that their partition's newest manifest does not list. They are not damage."""
    damaged: int = 0
    unconfirmed: int = 0
    """The number of checks without a result. The bucket is known to be intact only if this and `damaged` are 0."""
    chains: list[ChainOverview] = field(default_factory=list)
    """The usable tails of each cluster that takes tails."""


@dataclass(slots=True)
class _CheckResult:
    """The result of checking one manifest. It is not reported at once, because a newer manifest may replace it."""

    skip: Collection[Name] = ()
    """The pages and segments to leave out, because the check of another manifest covers them."""
    intact: set[Entry] = field(default_factory=set)
    """The entries that have passed, including those of the manifests that this one has replaced during the check."""
    findings: list[Finding] = field(default_factory=list)
    referenced: set[Name] = field(default_factory=set)
    """The pages and segments that the check reached from the manifest."""
    pages: int = 0
    segments: int = 0

    def damage(self, key: str, meaning: str) -> None:
        self.findings.append(Finding(key, meaning))


class _PointManifest(NamedTuple):
    """The manifest from which a restore point would restore a partition."""

    keys: PartitionKeys
    name: ManifestName


class Verifier:
    """One run of a verification. It calls `report` for each finding. With `log_check` it reads and checks all data."""

    def __init__(
        self,
        store: ObjectStore,
        report: Callable[[Finding], None],
        *,
        log_check: MakeLogCheck | None = None,
        at_once: int = OBJECTS_AT_ONCE,
    ) -> None:
        self._store = store
        self._report = report
        self._log_check = log_check
        self._at_once = at_once
        self._segment_slots = ObjectSlots(at_once, LARGE_READS_AT_ONCE)
        self._cluster_ids: set[UUID] = set()
        """The clusters seen so far, whose restore points are checked at the end."""
        self.totals = Totals()

    async def run(self, *, cluster_id: UUID | None = None, topic: str | None = None) -> Totals:
        """Check the given cluster or topic, or the whole bucket. Raises Rejected, Unavailable."""
        async with contextlib.aclosing(scan(self._store, cluster_id=cluster_id, topic=topic)) as listings:
            await for_each(listings, self._check, at_once=self._at_once)
        if topic is None:
            for listed_cluster_id in sorted(self._cluster_ids):
                point = await self.check_point(listed_cluster_id, decodes_offsets=True)
                if not point.is_confirmed:
                    self._record_unconfirmed(points_prefix(listed_cluster_id), "the restore point")
                await self._check_tails(listed_cluster_id)
                await self._note_replaced_records(listed_cluster_id)
        return self.totals

    async def _check(self, listing: Listing) -> None:
        self._cluster_ids.add(listing.keys.cluster_id)
        if isinstance(listing, TopicListing):
            await self._check_topic(listing)
        else:
            await self._check_partition(listing)

    def record(self, finding: Finding) -> None:
        """Count and report a finding."""
        self.totals.damaged += finding.is_damage
        self.totals.unconfirmed += not finding.is_confirmed
        self._report(finding)

    def _record_unconfirmed(self, key: str, subject: str) -> None:
        meaning = (
            f"{subject} could not be verified, because the cluster has replaced objects during every attempt; "
            "try again, or raise tiering_restore_point_interval_ms"
        )
        self.record(Finding(key, meaning, is_damage=False, is_confirmed=False))

    # -- restore points ------------------------------------------------------------------------------------------------

    async def check_point(self, cluster_id: UUID, *, decodes_offsets: bool = False) -> PointCheck:
        """Check a cluster's highest point, its parts, and the objects that no newer manifest references.

        A running cluster deletes the objects of a point once it has stored a higher point. Findings are therefore
        reported only if no higher point appeared during the check. Otherwise the higher point is checked instead.

        A checksum covers the group offsets. `decodes_offsets` also decodes them, which would stall a broker's event loop.

        Raises Rejected, Unavailable.
        """
        checked_name: PointName | None = None
        unconfirmed_findings: list[Finding] = []
        for checked_points in range(_ATTEMPTS + 1):
            try:
                point = await load_newest_point(self._store, cluster_id)
            except FormatError as error:
                self.record(Finding(points_prefix(cluster_id), f"damaged restore point: {error}"))
                return PointCheck(None)
            if point is None or point.name == checked_name:
                # No higher point explains the findings of the previous attempt.
                self._record_unusable_point(unconfirmed_findings)
                return PointCheck(checked_name)
            if checked_points == _ATTEMPTS:
                break
            checked_name = point.name
            unconfirmed_findings = await self._findings_of_point(cluster_id, point, decodes_offsets)
            if not unconfirmed_findings:
                return PointCheck(checked_name)
        return PointCheck(checked_name, is_confirmed=False)

    def _record_unusable_point(self, findings: list[Finding]) -> None:
        for finding in sorted(findings):
            self.record(finding._replace(meaning=f"the restore point is unusable: {finding.meaning}"))

    async def _findings_of_point(
        self, cluster_id: UUID, point: Point, decodes_offsets: bool
    ) -> list[Finding]:
        try:
            cuts = (await load_parts(self._store, cluster_id, point, with_offsets=decodes_offsets)).cuts
        except (FormatError, NoSuchObject) as error:
            return [Finding(point.name.key(cluster_id), f"a part is missing or damaged: {error}")]
        findings: list[Finding] = []

        async def manifests() -> AsyncIterator[_PointManifest]:
            for (topic_id, index), cut in cuts.items():
                if cut.manifest is not None and topic_id in point.topics:
                    topic = TopicKeys(cluster_id, point.topics[topic_id].name, topic_id)
                    yield _PointManifest(topic.partition(index), cut.manifest)

        async def check(manifest: _PointManifest) -> None:
            findings.extend(await self._findings_of_point_manifest(manifest.keys, manifest.name))

        async def pieces() -> AsyncIterator[PiecesRef]:
            for refs in point.pieces.values():
                for ref in refs:
                    yield ref

        async def check_pieces(ref: PiecesRef) -> None:
            findings.extend(await self._findings_of_pieces(cluster_id, point, ref))

        await for_each(manifests(), check, at_once=self._at_once)
        await for_each(pieces(), check_pieces, at_once=LARGE_READS_AT_ONCE)
        return findings

    async def _findings_of_pieces(self, cluster_id: UUID, point: Point, ref: PiecesRef) -> list[Finding]:
        """Check an object with records that the point has beyond a partition's manifest."""
        key, (topic_id, index) = ref.key(cluster_id), ref.partition
        try:
            if self._log_check is None:
                size = (await self._store.head(key)).size
                if size != ref.size:
                    raise FormatError(f"it has {size} bytes instead of {ref.size}")
            else:
                for piece in (await load_pieces(self._store, cluster_id, ref)).pieces:
                    check_piece(piece, self._log_check)
                self.totals.bytes_read += ref.size
        except (FormatError, NoSuchObject) as error:
            topic = point.topics.get(topic_id)
            if topic is None or await self._is_topic_deleted(
                PartitionKeys(cluster_id, topic.name, topic_id, index)
            ):
                return []
            cause = "it is missing" if isinstance(error, NoSuchObject) else error
            lost = (
                f"offsets {ref.start_offset} to {ref.end_offset - 1} of {topic.name}-{index} cannot be read"
            )
            return [Finding(key, f"{lost}: {cause}")]
        return []

    async def _findings_of_point_manifest(self, keys: PartitionKeys, name: ManifestName) -> list[Finding]:
        """Check a manifest that a point needs, except for the objects that `_check_partition` covers.

        `_check_partition` covers the partition's newest manifest, and all pages and segments that it references.
        """
        newest_name = await newest_manifest(self._store, keys)
        if newest_name == name:
            return []
        covered_parts: set[Name] = set()
        if newest_name is not None:
            covered_parts = await self._part_names(keys, newest_name)
        result = await self._check_manifest(keys, name, skip=covered_parts)
        if not result.findings:
            return []
        if await self._is_topic_deleted(keys):
            # A purge deletes the topic's objects even if the current point still references them.
            return []
        return result.findings

    async def _part_names(self, keys: PartitionKeys, name: ManifestName) -> set[Name]:
        """Return the pages and segments that a manifest lists directly. An unreadable manifest lists none."""
        try:
            manifest = await read_manifest(self._store, keys, name)
        except FormatError, NoSuchObject:
            return set()
        return {part.name for part in manifest.parts}

    async def _is_topic_deleted(self, keys: PartitionKeys) -> bool:
        """Whether the partition's topic has a readable tombstone."""
        topic_keys = TopicKeys(keys.cluster_id, keys.topic, keys.topic_id)
        try:
            manifest = await load_newest_topic_manifest(self._store, topic_keys)
        except FormatError:
            return False
        return manifest is not None and manifest.deleted_at_ms is not None

    async def _check_tails(self, cluster_id: UUID) -> None:
        """Check the tails after the point.

        This is no part of `check_point`, because a broker retracts a point for which that method reports damage. A point
        stays usable without its tails.
        """
        chain = await check_tails(self._store, cluster_id, self._log_check)
        if chain is None:
            return
        self.totals.chains.append(chain)
        if self._log_check is not None:
            self.totals.bytes_read += chain.size
        if chain.problem:
            meaning = f"a restore cannot use the newest tails until the next restore point: {chain.problem}"
            self.record(Finding(tails_prefix(cluster_id), meaning))
        if not chain.is_confirmed:
            self._record_unconfirmed(tails_prefix(cluster_id), "the newest tails")

    async def _note_replaced_records(self, cluster_id: UUID) -> None:
        """Name the objects with records that an unclean election has replaced, because they may be the only copy."""
        try:
            point = await load_newest_point(self._store, cluster_id)
        except FormatError:
            return  # `check_point` has reported this.
        if point is None:
            return
        for replaced in point.replaced:
            until = datetime.fromtimestamp(replaced.until_ms // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
            for ref in replaced.refs:
                topic_id, index = ref.partition
                topic = point.topics[topic_id].name if topic_id in point.topics else topic_id
                meaning = (
                    f"offsets {ref.start_offset} to {ref.end_offset - 1} of {topic}-{index}, which an unclean election "
                    f"has replaced, or which lie beside lost records. No restore applies them; "
                    f"to keep them, copy this object before {until}"
                )
                self.record(Finding(ref.key(cluster_id), meaning, is_damage=False))

    # -- topics --------------------------------------------------------------------------------------------------------

    async def _check_topic(self, listing: TopicListing) -> None:
        self.totals.topics += 1
        name = listing.manifest
        if name is None:
            meaning = "no topic manifest yet: a restore would not know the topic's configuration"
            self.record(Finding(listing.keys.prefix, meaning, is_damage=False))
            return
        key = listing.keys.key(name)
        try:
            manifest = await read_topic_manifest(self._store, listing.keys, name)
        except FormatError as error:
            self.record(Finding(key, f"damaged topic manifest, the topic's configuration is lost: {error}"))
            return
        except NoSuchObject:
            return  # A newer manifest has replaced it since it was listed.
        if name == FINAL and not listing.partitions:
            return  # Every purged topic leaves this tombstone permanently.
        if manifest.deleted_at_ms is not None:
            self.record(Finding(key, "the topic is deleted; its objects will be swept", is_damage=False))
        elif listing.partitions and max(listing.partitions) >= manifest.partitions:
            meaning = f"the partition count is {manifest.partitions}, but partition {max(listing.partitions)} has objects"
            self.record(Finding(key, meaning, is_damage=False))

    # -- partitions ----------------------------------------------------------------------------------------------------

    async def _check_partition(self, listing: PartitionListing) -> None:
        self.totals.partitions += 1
        result = _CheckResult()
        listed_name = listing.manifest
        if listed_name is not None:
            result = await self._check_newest_manifest(listing.keys, listed_name)
            self.totals.manifests += 1
        self.totals.pages += result.pages
        self.totals.segments += result.segments
        for finding in result.findings:
            self.record(finding)
        await self._check_offsets(listing)
        # If a manifest or a page is damaged, the objects that it references would appear to be unreferenced.
        if not any(finding.is_damage for finding in result.findings):
            self._report_unreferenced(listing, result.referenced)

    async def _check_newest_manifest(self, keys: PartitionKeys, name: ManifestName) -> _CheckResult:
        """Check the manifest `name`. If it has findings and the leader has replaced it, check its successor instead."""
        result = _CheckResult()
        for _ in range(_ATTEMPTS):
            # Only new objects are read again. Otherwise a leader that merges objects could overtake every attempt.
            result = await self._check_manifest(keys, name, intact=result.intact)
            if not result.findings:
                break
            newest_name = await newest_manifest(self._store, keys)
            if newest_name is None or newest_name <= name:
                break
            name = newest_name
        return result

    async def _check_manifest(
        self,
        keys: PartitionKeys,
        name: ManifestName,
        *,
        skip: Collection[Name] = (),
        intact: Collection[Entry] = (),
    ) -> _CheckResult:
        result = _CheckResult(skip=skip, intact=set(intact))
        key = keys.key(name)
        try:
            manifest = await read_manifest(self._store, keys, name)
        except FormatError as error:
            result.damage(
                key, f"damaged partition manifest, the partition's objects cannot be located: {error}"
            )
        except NoSuchObject:
            result.damage(key, "the partition manifest was deleted after it was listed")
        else:
            await self._check_parts(keys, manifest, result)
        return result

    async def _check_parts(self, keys: PartitionKeys, manifest: Manifest, result: _CheckResult) -> None:
        async def check(entry: Entry) -> None:
            read_bytes = 0 if self._log_check is None else entry.object_bytes
            async with self._segment_slots.slot(read_bytes):
                await self._check_entry(keys, entry, result)

        await for_each(self._walk_entries(keys, manifest, result), check, at_once=self._at_once)
        result.findings.sort()

    async def _walk_entries(
        self, keys: PartitionKeys, manifest: Manifest, result: _CheckResult
    ) -> AsyncIterator[Entry]:
        """Yield the manifest's entries, including those in pages. Adds references and damaged pages to `result`."""
        for part in manifest.parts:
            if part.name in result.skip:
                continue
            result.referenced.add(part.name)
            if isinstance(part, Entry):
                yield part
                continue
            for entry in await self._check_page(keys, part, result):
                result.referenced.add(entry.name)
                yield entry

    async def _check_page(
        self, keys: PartitionKeys, page: PageRef, result: _CheckResult
    ) -> tuple[Entry, ...]:
        """Return the entries of a page. An unreadable page has none, and is added to `result` as damage."""
        result.pages += 1
        lost = f"the segments of offsets {page.start_offset} to {page.end_offset - 1} cannot be located"
        try:
            return await read_page(self._store, keys, page)
        except FormatError as error:
            result.damage(page.key(keys), f"damaged page, {lost}: {error}")
        except NoSuchObject:
            result.damage(page.key(keys), f"missing page, {lost}")
        return ()

    async def _check_entry(self, keys: PartitionKeys, entry: Entry, result: _CheckResult) -> None:
        result.segments += 1
        if entry in result.intact:
            return
        lost = f"offsets {entry.start_offset} to {entry.end_offset - 1} cannot be read"
        try:
            if self._log_check is None:
                await check_segment(self._store, keys, entry)
            else:
                self.totals.bytes_read += await check_deeply(
                    self._store, keys, entry, self._log_check, with_indexes=True
                )
        except WrongIndex as error:
            result.damage(entry.key(keys), f"damaged index, the records are intact but slow to find: {error}")
        except FormatError as error:
            result.damage(entry.key(keys), f"damaged segment, {lost} completely: {error}")
        except NoSuchObject:
            result.damage(entry.key(keys), f"missing segment, {lost}")
        else:
            result.intact.add(entry)

    async def _check_offsets(self, listing: PartitionListing) -> None:
        for name in listing.sizes:
            if not isinstance(name, OffsetsName):
                continue
            is_newest = name == listing.offsets
            try:
                await read_offsets(self._store, listing.keys, name)
            except FormatError as error:
                remark = "" if is_newest else ", superseded"
                meaning = f"damaged snapshot of group offsets{remark}: {error}"
                self.record(Finding(listing.keys.key(name), meaning, is_damage=is_newest))
            except NoSuchObject:
                continue  # A newer snapshot has replaced it since it was listed.
            else:
                self.totals.offsets += 1

    def _report_unreferenced(self, listing: PartitionListing, referenced: set[Name]) -> None:
        for name in listing.sizes:
            if isinstance(name, SegmentName | PageName) and name not in referenced:
                self.totals.unreferenced += 1
                meaning = f"unreferenced, of leader epoch {name.leader_epoch}: not published yet, or waiting for deletion"
                self.record(Finding(listing.keys.key(name), meaning, is_damage=False))
