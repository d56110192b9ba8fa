"""The broker's volume: its identity, how the last incarnation stopped, and the saved cluster state.

The startup order keeps the identity safe (design invariant 8). The identity is checked before anything else on the volume
is touched, logs are recovered before the log generation is decided, and the generation is persisted before it is announced.
A volume of another cluster or broker is rejected. An empty volume always gets a new volume id and a new generation.

The **log generation** identifies one history of this volume (design section 3.2). It changes when acknowledged records may
be lost: on a new, wiped or restored volume, and with `flush: Replicated` after an unclean stop, unless the kernel has
provably not rebooted.

The volume also records its **bucket**, because its logs continue there. A broker does not start without that bucket, nor
with another one unless the bucket was moved there.

`meta.json` stores the identity as one JSON object with `version` 1, and is replaced atomically.
"""

from __future__ import annotations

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

from strandline_broker.errors import IdentityError
from strandline_broker.log.checkpoints import HIGH_WATERMARKS, LOG_STARTS, RECOVERY_POINTS
from strandline_broker.log.checksums import verified, with_checksum
from strandline_broker.log.names import parse_log_directory
from strandline_broker.rollback.empty_volume import wait_for_cluster_id
from strandline_broker.rollback.reads import read_lease
from strandline_broker.rollback.stamp import is_volume_older
from strandline_broker.seams.randomness import new_id, new_uuid
from strandline_cluster.cache import ClusterCache
from strandline_cluster.model import MALFORMED
from strandline_cluster.store import Unavailable
from strandline_tiered.stores.bucket_location import BucketLocation

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.log.manager import LogManager
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.disk import Disk
    from strandline_cluster.store import ClusterStore
    from strandline_cluster.view import ClusterView

logger = logging.getLogger(__name__)

# The kubelet keeps only the end of a long termination message, which would lose the incarnation.
_MAX_EXIT_REASON_BYTES = 1000
META_FILE = "meta.json"
VERSION = 1

STATE_FILE = "cluster-state.json"
CLEAN_STOP_FILE = "clean-stop.json"
_LEASE_TIMEOUT_S = 1.0
_APPENDED_MIN_BYTES = 1 << 16


class Volume:
    """An open volume. `resumable_incarnation` is the previous incarnation if it stopped cleanly in this generation."""

    __slots__ = (
        "_appended_bytes",
        "_cluster",
        "_disk",
        "_renewed",
        "_saved_version",
        "_snapshot_bytes",
        "identity",
        "incarnation",
        "resumable_incarnation",
    )

    def __init__(self, disk: Disk, identity: Identity, incarnation: str, resumable: str | None) -> None:
        self._disk = disk
        self.identity = identity
        self.incarnation = incarnation
        self.resumable_incarnation = resumable
        # The view version in the state file. None until this incarnation writes the file, and after a failed write.
        self._saved_version: int | None = None
        # The size of the last full snapshot in the state file, and of the changes that were appended since.
        self._snapshot_bytes = 0
        self._appended_bytes = 0
        self._cluster = ""
        # The identity with the log generation for the next start, if that differs from this incarnation's.
        self._renewed: Identity | None = None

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
        """Check identity, recover the logs, decide the log generation. Raises IdentityError, DiskError."""
        stored = load(disk)
        cluster_id = config.cluster_id
        if not cluster_id and stored is not None:
            cluster_id = stored.cluster_id
        if not cluster_id:
            cluster_id = await wait_for_cluster_id(store, config, clock, rng)
        opening = partial(
            Identity.open, disk, cluster_id=cluster_id, broker_id=config.broker_id, rng=rng, boot_id=boot_id
        )
        identity, _ = cast("tuple[Identity, bool]", await blocking(opening))
        await _check_bucket(identity, config)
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
        return cls(disk, identity, new_uuid(rng).hex[:12], resumable)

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
        self._cluster = view.cluster_name
        changes = None
        saved_version = self._saved_version
        if saved_version is not None:
            changes = view.changed_since(saved_version)
        if self._appended_bytes > max(self._snapshot_bytes, _APPENDED_MIN_BYTES):
            changes = None
        # Without a list of changes, the job writes a whole snapshot.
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

        return save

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
        self._renewed = renewed
        logger.warning("this volume lost acknowledged records: log generation %d", renewed.generation)

    def save_stamp(self, stamp: int) -> None:
        """Persist the next stamp. Like all writers of `meta.json`, this runs in the disk thread. Raises DiskError."""
        self.identity = replace(self.identity, stamp=stamp)
        self.save_again()

    def disown_history(self, rng: random.Random) -> None:
        """Prepare the next start of a volume that has turned out to be an older copy. Raises DiskError."""
        self._renewed = _disown_history(self._disk, self.identity, rng)
        self.identity = replace(self.identity, stamp=0)
        self._saved_version = None
        self._appended_bytes = 0

    def save_again(self) -> None:
        """Write `meta.json` from memory, with the generation for the next start. Raises DiskError."""
        next_start = self._renewed if self._renewed is not None else self.identity
        replace(self.identity, generation=next_start.generation).save(self._disk)

    def mark_clean_stop(self) -> None:
        """Record that this incarnation ended in a clean stop, so that the next one may resume its epochs."""
        if self._appended_bytes:
            # Older versions cannot read appended changes, so rewrite the file as one snapshot in case of a downgrade.
            snapshot = ClusterCache(self._cluster)
            snapshot.from_bytes(self._disk.read_bytes(STATE_FILE))
            self._disk.write_atomic(STATE_FILE, snapshot.to_bytes())
            self._appended_bytes = 0
        mark = {"incarnation": self.incarnation, "generation": self.identity.generation}
        self._disk.write_atomic(CLEAN_STOP_FILE, with_checksum(orjson.dumps(mark)))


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
    """Return the incarnation that stopped cleanly, if any, and durably remove the marker before any log is written."""
    try:
        mark = orjson.loads(verified(disk.read_bytes(CLEAN_STOP_FILE)))
    except FileNotFoundError:
        return None
    except ValueError:
        mark = {}
    disk.remove(CLEAN_STOP_FILE)
    disk.sync_dir("")
    if isinstance(mark, dict) and mark.get("generation") == generation:
        return str(mark.get("incarnation", "")) or None
    return None


async def _is_older_copy(identity: Identity, store: ClusterStore, cluster: str) -> bool:
    """Return whether the Lease proves that the volume is old. If the store is unavailable, `StoreGuard` checks later."""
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
    """See `rollback.stamp`. It is 0 on a new volume, and after an earlier version has run."""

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
        disk.write_atomic(
            META_FILE, with_checksum(json.dumps({"version": VERSION, **asdict(self)}, indent=1).encode())
        )

    def after_start(self, rng: random.Random, *, boot_id: str, clean: bool, replicated: bool) -> Identity:
        """Return the identity for this start, with a new generation if acknowledged bytes may be gone.

        `clean` means that the last stop was clean.
        `replicated` means that this start uses `flush: Replicated`. The last start is then assumed to have used it too,
        because earlier versions did not record the mode. The caller must save the result before the broker joins.
        """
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
        if data["version"] != VERSION:
            raise IdentityError(
                f"{META_FILE} has version {data['version']}, but this broker supports {VERSION}"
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
