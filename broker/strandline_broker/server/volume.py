"""Decides at each start whether the data on a broker's volume can be trusted, and keeps the files that this needs.

In Kubernetes, a broker can start with an empty volume, with another broker's volume, or with a copy from a backup. The
cluster must not assume that such a broker still has the records that it once acknowledged. Three terms describe this:

- The *identity* says which cluster and broker own the volume. A broker rejects a volume with another owner. The identity
  also names the bucket, because the older parts of the logs are there. A broker does not start without that bucket, nor
  with another one unless the bucket was moved there.
- Each incarnation has a random id.
- The log generation is a random number that stays the same as long as the volume has lost no acknowledged record. It
  changes on a new, wiped or restored volume. With `flush: Replicated`, which acknowledges records before they are synced,
  it also changes after an unclean stop, unless the kernel has provably not rebooted
  (docs/design/cluster.md#log-generations-and-election-eligibility).

| file | content |
|---|---|
| `meta.json` | the identity and the log generation, as one JSON object; replaced atomically |
| `clean-stop.json` | the incarnation that stopped cleanly; written at its stop, and removed by the next start |
| `cluster-state.json` | the last cluster state, so that the broker can start while the cluster store is unavailable |

`Volume.open` does its steps in an order that matters (design invariant 8). It checks the identity before it touches
anything else on the volume. It recovers the logs before it decides the log generation, because the recovery shows whether
the last stop was clean. It saves the generation before the broker announces it to the cluster.
"""

import asyncio
import contextlib
import json
import logging
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, cast
from uuid import UUID

import orjson

from strandline_broker.log.names import parse_log_directory
from strandline_broker.log.state.checkpoints import HIGH_WATERMARKS, LOG_STARTS, RECOVERY_POINTS
from strandline_broker.log.state.checksums import verified, with_checksum
from strandline_broker.rollback.empty_volume import wait_for_cluster_id
from strandline_broker.rollback.reads import read_lease
from strandline_broker.rollback.stamp import is_volume_older
from strandline_broker.seams.randomness import new_id, new_uuid
from strandline_broker.server.disk_health import (
    RESERVE_BYTES,
    RESERVE_FILE,
    RETENTION_RESERVE_BYTES,
    file_bytes,
    release_most_of_reserve,
    resize_reserve,
)
from strandline_broker.server.inodes import free_inodes_for_start
from strandline_cluster.model import MALFORMED, BrokerLease
from strandline_cluster.stores.store import ClusterStore, Unavailable
from strandline_cluster.views.cache import ClusterCache
from strandline_protocol.errors import IdentityError
from strandline_tiered.stores.bucket_location import BucketLocation

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.log.manager import LogManager
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.disk import Disk
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

# The kubelet keeps only the end of a long termination message, which would lose the incarnation.
_MAX_EXIT_REASON_BYTES = 1000
META_FILE = "meta.json"
VERSION = 2
"""Version 1 has the same fields. The higher number keeps brokers from before format version 9 off the volume."""

STATE_FILE = "cluster-state.json"
CLEAN_STOP_FILE = "clean-stop.json"
_LEASE_TIMEOUT_S = 1.0
"""How long a start waits for the broker's Lease, which can show that the volume is an older copy."""
_APPENDED_MIN_BYTES = 1 << 16
"""The changes appended to the state file may reach this size before a rewrite, however small its snapshot is."""


class Volume:
    """The volume of a running broker, after its identity was checked and its logs were recovered."""

    __slots__ = (
        "_appended_bytes",
        "_disk",
        "_next_start_identity",
        "_saved_version",
        "_snapshot_bytes",
        "identity",
        "incarnation",
        "resumable_incarnation",
        "was_full_at_start",
    )

    def __init__(
        self,
        disk: Disk,
        identity: Identity,
        incarnation: str,
        resumable: str | None,
        *,
        is_full: bool = False,
    ) -> None:
        self._disk = disk
        self.was_full_at_start = is_full
        """Whether `open` has released the space reserve, which the broker must restore before it appends records."""
        self.identity = identity
        self.incarnation = incarnation
        """The id of this run of the broker."""
        self.resumable_incarnation = resumable
        """The previous incarnation, if it stopped cleanly in this log generation. This one may then resume its epochs."""
        # The view version in the state file. None until this incarnation writes the file, and after a failed write.
        self._saved_version: int | None = None
        # The size of the last full snapshot in the state file, and of the changes that were appended since.
        self._snapshot_bytes = 0
        self._appended_bytes = 0
        # Set once this incarnation has found that the volume lost records. It has the new log generation, which is
        # already in `meta.json` and takes effect at the next start. `identity` keeps the old generation until then.
        self._next_start_identity: Identity | None = None

    @classmethod
    async def open(
        cls,
        disk: Disk,
        config: BrokerConfig,
        rng: random.Random,
        store: ClusterStore,
        logs: LogManager,
        blocking: Callable[[Callable[[], object]], Awaitable[object]],
        boot_id: str,
        clock: Clock,
    ) -> Volume:
        """Check the volume's identity, recover its logs, and decide the log generation. Raises IdentityError, DiskError.

        `blocking` runs a function in the disk thread. `boot_id` identifies the current boot of the kernel, and is empty
        if that is unknown. If neither the configuration nor the volume has a cluster id, this waits until one is known.
        """
        stored = load(disk)
        cluster_id = config.cluster_id
        if not cluster_id and stored is not None:
            cluster_id = stored.cluster_id
        if not cluster_id:
            cluster_id = await wait_for_cluster_id(store, config, clock, rng)
        open_identity = partial(
            Identity.open, disk, cluster_id=cluster_id, broker_id=config.broker_id, rng=rng, boot_id=boot_id
        )
        identity, _ = cast("tuple[Identity, bool]", await blocking(open_identity))
        await _check_bucket(identity, config)
        is_full = bool(await blocking(partial(_make_room_for_start, disk)))
        if await _is_older_copy(identity, store, config.cluster_name):
            identity = cast("Identity", await blocking(partial(_disown_history, disk, identity, rng)))
        resumable = cast(
            "str | None", await blocking(partial(_consume_clean_stop, disk, identity.generation))
        )
        await blocking(logs.open)

        former_generation = identity.generation
        identity = identity.after_start(
            rng,
            boot_id=boot_id,
            clean=logs.clean_start,
            replicated=config.flush == "Replicated",
        )
        has_new_generation = identity.generation != former_generation
        if has_new_generation:
            logger.warning(
                "this volume may have lost acknowledged records: log generation %d", identity.generation
            )
        await blocking(partial(identity.save, disk))
        if has_new_generation or not logs.clean_start:
            resumable = None
        return cls(disk, identity, new_uuid(rng).hex[:12], resumable, is_full=is_full)

    def record_bucket(self, config: BrokerConfig) -> None:
        """Record the configured bucket. Call it once the bucket works, so that a mistyped one can be corrected.

        Raises DiskError.
        """
        location = _configured_bucket(config)
        if location is not None and location != self.identity.bucket_location:
            self.identity = replace(self.identity, bucket=location.bucket, endpoint_url=location.endpoint_url)
            self.save_again()

    def save_view(self, view: ClusterCache) -> Callable[[], None]:
        """Return a job that persists the current cluster state for a start without the store. The job raises DiskError.

        Changes are appended to the file. It is rewritten once the appended changes are larger than the snapshot.
        """
        version = view.version
        # The job appends `changes` to the file. If `changes` is None, the job rewrites the file as a whole snapshot.
        changes = None
        saved_version = self._saved_version
        if saved_version is not None:
            changes = view.changed_since(saved_version)
        if self._appended_bytes > max(self._snapshot_bytes, _APPENDED_MIN_BYTES):
            changes = None  # the appended changes have outgrown the snapshot
        serialize = view.capture() if changes is None else view.capture_changes(changes)

        def save() -> None:
            image = serialize()
            appended_bytes = 0 if changes is None else self._appended_bytes + len(image)
            # After a failure the end of the file is unknown, so the next job must rewrite the file.
            self._saved_version = None
            if appended_bytes:
                self._append(image)
            else:
                self._disk.write_atomic(STATE_FILE, image)
                self._snapshot_bytes = len(image)
            self._saved_version = version
            self._appended_bytes = appended_bytes
            self._extend_reserve()

        return save

    def _extend_reserve(self) -> None:
        """Let the space reserve grow with a large state file, unless the volume is nearly full."""
        wanted_bytes = RETENTION_RESERVE_BYTES + self._snapshot_bytes + self._appended_bytes
        if wanted_bytes > RESERVE_BYTES and self._disk.free_bytes() >= 4 * wanted_bytes:
            resize_reserve(self._disk, wanted_bytes)

    def _append(self, line: bytes) -> None:
        file = self._disk.open(STATE_FILE)
        try:
            file.append([line])
            file.datasync()
        finally:
            file.close()

    def load_view(self, view: ClusterView) -> bool:
        """Load the saved cluster state into the view. Return False if the file is missing or malformed."""
        try:
            view.from_bytes(self._disk.read_bytes(STATE_FILE))
        except FileNotFoundError:
            return False
        except MALFORMED as error:
            logger.warning("ignoring the malformed %s: %r", STATE_FILE, error)
            return False
        return True

    def renew_generation(self, rng: random.Random) -> None:
        """Persist a new log generation for the next start. This incarnation keeps the old one. Raises DiskError."""
        renewed = replace(self.identity, generation=new_id(rng))
        renewed.save(self._disk)
        self._next_start_identity = renewed
        logger.warning("this volume lost acknowledged records: log generation %d", renewed.generation)

    def save_stamp(self, stamp: int) -> None:
        """Save the next stamp (see `Identity.stamp`). Raises DiskError.

        Like all writers of `meta.json`, this runs in the disk thread.
        """
        self.identity = replace(self.identity, stamp=stamp)
        self.save_again()

    def disown_history(self, rng: random.Random) -> None:
        """Handle the discovery, after the start, that the volume is an older copy. Raises DiskError.

        The next start gets a new log generation, and finds neither a saved cluster state nor a stamp.
        """
        self._next_start_identity = _disown_history(self._disk, self.identity, rng)
        self.identity = replace(self.identity, stamp=0)
        self._saved_version = None
        self._appended_bytes = 0

    def save_again(self) -> None:
        """Write `meta.json` from memory, with the generation for the next start. Raises DiskError."""
        next_start = self._next_start_identity if self._next_start_identity is not None else self.identity
        replace(self.identity, generation=next_start.generation).save(self._disk)

    def mark_clean_stop(self) -> None:
        """Record that this incarnation ended in a clean stop, so that the next one may resume its epochs."""
        mark = {"incarnation": self.incarnation, "generation": self.identity.generation}
        self._disk.write_atomic(CLEAN_STOP_FILE, with_checksum(orjson.dumps(mark)))


def load_saved_leases(disk: Disk, cluster_name: str) -> list[BrokerLease] | None:
    """Return the Leases in the saved cluster state, or None if that state is missing or malformed."""
    view = ClusterCache(cluster_name)
    try:
        view.from_bytes(disk.read_bytes(STATE_FILE))
    except (FileNotFoundError, *MALFORMED):
        return None
    return list(view.leases.values())


def minimum_reserve_bytes(disk: Disk) -> int:
    """Return the space for a second state file and for the small files of a start or a deletion. Blocks. Raises OSError."""
    return RETENTION_RESERVE_BYTES + file_bytes(disk, STATE_FILE)


def _make_room_for_start(disk: Disk) -> bool:
    """Free inodes and bytes for the files that a start writes. Return whether bytes were short. Blocks. Raises OSError."""
    free_inodes_for_start(disk)
    free_bytes = disk.free_bytes()
    # The factor includes a volume whose last process exited while the reserve was released.
    if free_bytes >= 2 * minimum_reserve_bytes(disk):
        return False
    logger.warning("only %d bytes are free; using %s for the start", free_bytes, RESERVE_FILE)
    release_most_of_reserve(disk)
    return True


def _configured_bucket(config: BrokerConfig) -> BucketLocation | None:
    if not config.tiering_bucket:
        return None
    return BucketLocation.of(config.tiering_bucket, config.tiering_endpoint_url)


async def _check_bucket(identity: Identity, config: BrokerConfig) -> None:
    """Raise IdentityError unless the configured bucket is the volume's. Sends requests only if the location changed."""
    recorded, configured = identity.bucket_location, _configured_bucket(config)
    if recorded is None or recorded == configured or config.tiering_force_bucket:
        return
    problem = "no bucket is configured"
    if configured is not None:
        from strandline_tiered.reading.bucket_move import move_problem

        problem = await move_problem(
            recorded,
            configured,
            UUID(identity.cluster_id),
            region=config.tiering_region,
            path_style=config.path_style,
            ca_file=config.tiering_ca_file,
            credentials_directory=config.tiering_credentials_directory,
        )
    if problem:
        raise IdentityError(
            f"the bucket of this volume is {recorded}, and {problem}. Set tiering_bucket (spec.tiering of a Cluster) back, "
            "or copy the whole bucket to the new location first; tiering_force_bucket=true starts anyway, without the "
            "records that are only in the former bucket"
        )


def write_incarnation(path: str, incarnation: str) -> None:
    """Write `incarnation=<id>` to `path` for the supervisor of this process.

    Kubernetes shows the file as the container's termination message. An exit can then be attributed to this incarnation
    even if its successor already holds the Lease. A failure to write the file only slows down failover.
    """
    try:
        Path(path).write_text(f"incarnation={incarnation}\n", encoding="ascii")
    except OSError as error:
        logger.warning("%s cannot be written: %s", path, error.strerror)


def write_exit_reason(path: str, reason: str) -> None:
    """Add one line to the file of `write_incarnation`, from which the operator reports why the broker has failed."""
    file = Path(path)
    try:
        lines = file.read_bytes().splitlines(keepends=True) if file.is_file() else []
        incarnation = b"".join(line for line in lines if line.startswith(b"incarnation="))
        text = " ".join(reason.split()).encode(errors="replace")[:_MAX_EXIT_REASON_BYTES]
        file.write_bytes(incarnation + text + b"\n")
    except OSError as error:
        logger.warning("%s cannot be written: %s", path, error.strerror)


def _consume_clean_stop(disk: Disk, generation: int) -> str | None:
    """Return the incarnation that stopped cleanly in this log generation, or None, and remove the file that says so.

    The removal is durable before any log is written. Otherwise a crash of this incarnation would leave the file behind,
    and the next start would take the crash for a clean stop.
    """
    try:
        mark = orjson.loads(verified(disk.read_bytes(CLEAN_STOP_FILE)))
    except FileNotFoundError:
        return None
    except ValueError:
        mark = {}  # a damaged file proves nothing, but must still be removed
    disk.remove(CLEAN_STOP_FILE)
    disk.sync_dir("")
    if isinstance(mark, dict) and mark.get("generation") == generation:
        return str(mark.get("incarnation", "")) or None
    return None


async def _is_older_copy(identity: Identity, store: ClusterStore, cluster: str) -> bool:
    """Return whether the broker's Lease has a later stamp than the volume, which proves that the volume is an older copy.

    A broker must be able to start while the cluster store is unavailable. The result is then False, and `StoreGuard`
    makes the comparison later.
    """
    with contextlib.suppress(Unavailable, TimeoutError):
        async with asyncio.timeout(_LEASE_TIMEOUT_S):
            lease = await read_lease(store, cluster, identity.broker_id) if identity.stamp else None
            return lease is not None and is_volume_older(identity.volume_id, identity.stamp, lease)
    return False


def _disown_history(disk: Disk, identity: Identity, rng: random.Random) -> Identity:
    """Give an older copy of a volume a new log generation, and discard its view and its stamp. Raises DiskError."""
    with contextlib.suppress(FileNotFoundError):
        disk.remove(STATE_FILE)
    renewed = replace(identity, generation=new_id(rng), stamp=0)
    renewed.save(disk)
    logger.warning(
        "this volume is an older copy, so it may lack acknowledged records: log generation %d",
        renewed.generation,
    )
    return renewed


@dataclass(frozen=True, slots=True)
class Identity:
    """The contents of `meta.json`."""

    cluster_id: str
    broker_id: int
    volume_id: str
    """A random UUID that an empty volume gets at its first start."""
    generation: int
    """The log generation, in [1, 2**53)."""
    boot_id: str = ""
    """The kernel boot of the last start, or "" if unknown."""
    replicated: bool = False
    """Whether the last start used `flush: Replicated`."""
    bucket: str | None = None
    """None until a bucket has been used, as is `endpoint_url`."""
    endpoint_url: str | None = None
    stamp: int = 0
    """A counter that the broker writes both here and to its Lease, to detect a restored backup (`rollback.stamp`).

    It is 0 on a new volume, and after an earlier version of the broker has run.
    """

    @property
    def bucket_location(self) -> BucketLocation | None:
        """The bucket that this volume was used with."""
        return BucketLocation.of(self.bucket, self.endpoint_url) if self.bucket else None

    @classmethod
    def open(
        cls, disk: Disk, *, cluster_id: str, broker_id: int, rng: random.Random, boot_id: str = ""
    ) -> tuple[Identity, bool]:
        """Return (identity, whether it is new), writing `meta.json` on an empty volume.

        The result has the boot id of the *previous* start, which `after_start` compares with the current boot id.
        Raises IdentityError, DiskError.
        """
        identity = load(disk)
        if identity is None:
            data_name = _data_without_identity(disk)
            if data_name:
                raise IdentityError(
                    f"the volume holds data ({data_name}) but no {META_FILE}, so its owner is unknown"
                )
            identity = cls(cluster_id, broker_id, str(new_uuid(rng)), new_id(rng), boot_id)
            identity.save(disk)
            logger.info(
                "new volume %s of broker %d, generation %d",
                identity.volume_id,
                broker_id,
                identity.generation,
            )
            return identity, True
        if identity.cluster_id != cluster_id or identity.broker_id != broker_id:
            raise IdentityError(
                f"the volume belongs to broker {identity.broker_id} of cluster {identity.cluster_id}, "
                f"not to broker {broker_id} of cluster {cluster_id}"
            )
        return identity, False

    def save(self, disk: Disk) -> None:
        """Write `meta.json` durably. Raises DiskError."""
        fields = {"version": VERSION, **asdict(self)}
        disk.write_atomic(META_FILE, with_checksum(json.dumps(fields, indent=1).encode()))

    def after_start(self, rng: random.Random, *, boot_id: str, clean: bool, replicated: bool) -> Identity:
        """Return the identity for this start, with a new generation if acknowledged bytes may be gone.

        `clean` means that the last stop was clean.
        `replicated` means that this start uses `flush: Replicated`. The last start is then assumed to have used it too,
        because earlier versions did not record the mode. The caller must save the result before the broker joins.
        """
        # Records that were acknowledged but not synced are in the kernel's page cache. They survive a crash of the
        # process, and are lost only if the kernel has rebooted since.
        same_boot = bool(boot_id) and boot_id == self.boot_id
        renewed = replace(self, boot_id=boot_id, replicated=replicated)
        acknowledged_before_sync = self.replicated or replicated
        may_have_lost_page_cache = not clean and not same_boot
        if acknowledged_before_sync and may_have_lost_page_cache:
            return replace(renewed, generation=new_id(rng))
        return renewed


def load(disk: Disk) -> Identity | None:
    """Return the identity in `meta.json`, or None if the file is missing. Raises IdentityError if it is invalid."""
    try:
        data = json.loads(verified(disk.read_bytes(META_FILE)))
        if data["version"] not in (1, VERSION):
            raise IdentityError(
                f"{META_FILE} has version {data['version']}, but this broker supports 1 and {VERSION}; "
                "start the newer broker that last used this volume"
            )
        return Identity(
            cluster_id=str(data["cluster_id"]),
            broker_id=int(data["broker_id"]),
            volume_id=str(data["volume_id"]),
            generation=int(data["generation"]),
            boot_id=str(data.get("boot_id", "")),
            replicated=bool(data.get("replicated")),
            bucket=data.get("bucket"),
            endpoint_url=data.get("endpoint_url"),
            stamp=int(data.get("stamp", 0)),
        )
    except FileNotFoundError:
        return None
    except (ValueError, KeyError, TypeError) as error:
        raise IdentityError(f"{META_FILE} cannot be read: {error}") from error


def _data_without_identity(disk: Disk) -> str:
    """Return the name of any log or checkpoint on the volume, or an empty string."""
    for name in disk.listdir(""):
        if name in (RECOVERY_POINTS, LOG_STARTS, HIGH_WATERMARKS) or parse_log_directory(name) is not None:
            return name
    return ""
