"""A broker's registration: the Kubernetes Lease (`coordination.k8s.io/v1`) through which it announces itself.

Each broker has one Lease and renews it regularly. The controller considers the broker dead when the renewals stop. The
Lease also tells the controller and the other brokers how to reach the broker, what it supports, and how it is doing.

`spec.holderIdentity` is the broker's incarnation. An empty holder usually means that the broker stopped and released the
Lease. A Lease's spec has no room for anything else, so the other details are annotations. `BrokerLease` combines both.

The Lease outlives the process, and that matters after a downgrade. An older broker that takes the Lease over overwrites
only the annotations that it knows, and leaves those of its newer predecessor in place. They would claim abilities that the
running broker lacks, so `BrokerLease.from_object` ignores such leftovers. It recognizes them in three ways:

- One annotation names the incarnation that wrote it. If another incarnation holds the Lease, the certificate is ignored.
- Each broker announces its *format version* (`strandline_cluster.formats`). An annotation that was introduced with a later
  version than the announced one is ignored.
- The format version and the pod's address include `spec.leaseTransitions`, which every takeover increments.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from ipaddress import ip_address
from typing import Any, Final, NamedTuple

from strandline_cluster.formats import (
    FORMAT_2,
    FORMAT_5,
    FORMAT_7,
    FORMAT_8,
    FORMAT_9,
    FORMAT_VERSION,
    MIN_FORMAT,
    released_format,
)
from strandline_cluster.model.lost_slices import (
    ANNOTATION_LOST_SLICES,
    NO_LOSSES,
    LossReport,
    parse_loss_report,
)
from strandline_cluster.model.names import lease_name
from strandline_cluster.model.objects import GROUP, LABEL_CLUSTER, LEASE, Object, new_object
from strandline_cluster.model.recovery import FrozenView
from strandline_cluster.model.slow_peers import (
    ANNOTATION_SLOW_PEERS,
    SlowPeer,
    format_slow_peers,
    parse_slow_peers,
)
from strandline_cluster.model.storage_report import EMPTY_STORAGE_REPORT, StorageReport

ANNOTATION_BROKER_ID: Final = f"{GROUP}/broker-id"
ANNOTATION_GENERATION: Final = f"{GROUP}/log-generation"
ANNOTATION_LISTENERS: Final = f"{GROUP}/listeners"
ANNOTATION_RACK: Final = f"{GROUP}/rack"
ANNOTATION_STATE: Final = f"{GROUP}/state"
ANNOTATION_HTTP: Final = f"{GROUP}/http"
ANNOTATION_WRITABLE: Final = f"{GROUP}/writable"
ANNOTATION_STORAGE: Final = f"{GROUP}/storage"
ANNOTATION_UNOPENED: Final = f"{GROUP}/unopened"
ANNOTATION_FULL: Final = f"{GROUP}/disk-full"
ANNOTATION_NODE: Final = f"{GROUP}/node"
ANNOTATION_RETIRED: Final = f"{GROUP}/retired"
ANNOTATION_CERTIFICATE: Final = f"{GROUP}/certificate"
ANNOTATION_INCARNATION: Final = f"{GROUP}/incarnation"
ANNOTATION_STUCK_TRANSACTIONS: Final = f"{GROUP}/stuck-transactions"
ANNOTATION_FLUSH_REPORT: Final = f"{GROUP}/flush-report"
ANNOTATION_FORMAT_VERSION: Final = f"{GROUP}/format-version"
ANNOTATION_STAMP: Final = f"{GROUP}/stamp"
ANNOTATION_VOLUME_ID: Final = f"{GROUP}/volume-id"
ANNOTATION_FROZEN_VIEW: Final = f"{GROUP}/frozen-view"
ANNOTATION_HAS_WAITED: Final = f"{GROUP}/removal-wait-over"
ANNOTATION_DEFAULT_FACTOR: Final = f"{GROUP}/default-replication-factor"
ANNOTATION_POD_ADDRESS: Final = f"{GROUP}/pod-address"

ADDRESS_WAIT_S: Final = 60
"""How long a client may resolve a replaced pod's name to its old address: 30 s in the cluster's DNS, and 30 s in a JVM."""


class BrokerPhase(StrEnum):
    """The lifecycle phase that a broker publishes in its Lease.

    starting ──logs recovered──▶ running ──SIGTERM──▶ draining ──all leaderships handed over──▶ (Lease released)
    """

    STARTING = "starting"
    RUNNING = "running"
    DRAINING = "draining"


class Endpoint(NamedTuple):
    """A host name or address, and a TCP port."""

    host: str
    port: int


class BrokerIdentity(NamedTuple):
    """The facts about a live broker that elections and replica placement use. `BrokerLease` explains most of them."""

    broker_id: int
    generation: int
    incarnation: str
    rack: str | None = None
    draining: bool = False
    """Whether partitions should stop depending on the broker.

    This is wider than `BrokerPhase.DRAINING`: it is also true for a broker that cannot write to its disk (ADR 0010).
    """
    node: str | None = None
    """The broker's machine, if known. Two replicas of a partition should not share a node."""
    demoted: bool = False
    """Whether the broker is much slower than the others. This comes from ClusterState (`partitions.demotions`)."""
    unreachable: bool = False
    """Whether the broker is demoted because other brokers cannot reach it."""
    writable: bool = True
    """False while the broker cannot write to its disk. Unlike other draining brokers, it no longer replicates."""
    has_new_address: bool = False
    """Whether clients may still resolve the broker's name to an old address. Only the controller sets this."""

    @property
    def election_rank(self) -> int:
        """Elections prefer a lower rank: 0 for a healthy broker, 1 for a demoted one and 2 for a draining one."""
        return 2 if self.draining else int(self.demoted)

    @property
    def election_order(self) -> tuple[int, bool]:
        """The sort key of candidates for a leadership. Unlike a higher rank, a new address deposes no leader."""
        return self.election_rank, self.has_new_address


@dataclass(frozen=True, slots=True)
class BrokerLease:
    """Everything that a broker announces in its Lease."""

    broker_id: int
    # The run of the broker's process that holds the Lease, or empty if the Lease was released.
    incarnation: str
    # The log generation, in [1, 2**53). It changes whenever the broker's volume may have lost acknowledged records, so that
    # the broker no longer counts as in sync (docs/design/cluster.md#log-generations-and-election-eligibility).
    generation: int
    # The address of each Kafka listener, by the listener's name.
    listeners: dict[str, Endpoint]
    rack: str | None = None
    state: BrokerPhase = BrokerPhase.STARTING
    # The address of the broker's HTTP server. The host may be a wildcard, so connect to the result of `http_endpoint`.
    http: Endpoint | None = None
    # False while the broker cannot write to its disk.
    writable: bool = True
    # Whether the broker cannot write because the disk lacks space.
    full: bool = False
    # Informational: the state of the bucket and the disk.
    storage: StorageReport = EMPTY_STORAGE_REPORT
    # Informational: the partitions that the broker should lead but whose logs it cannot open (`format_partitions`).
    unopened: str = ""
    # The machine on which the broker runs, if known.
    node: str | None = None
    # During a scale-down, confirms that no partition lists the broker any more. The value is the `Leaving.round` (the
    # number of the removal attempt) that it confirms, or 0. Until that round ends, the broker takes no role, even after a
    # restart or if a partition lists it again.
    retired: int = 0
    # Informational: the transactions that the broker coordinates and cannot complete.
    stuck_transactions: str = ""
    # The broker's progress in the last flush, which uploads all committed records to the bucket (`cluster.bucket.flush`).
    flush: str = ""
    # The highest format version that the broker supports. It stays valid while the broker is down.
    format_version: int = FORMAT_VERSION
    # The certificate by which other brokers recognize this one (DER in base64). Empty if their traffic is unencrypted.
    certificate: str = ""
    # A counter that the broker writes to its volume and then to its Lease, or 0 if there is none. If one of the two is
    # later restored from a backup, its lower stamp gives it away (docs/design/cluster.md#stamps-show-which-copy-is-old).
    stamp: int = 0
    # The volume that `stamp` belongs to.
    volume_id: str = ""
    # Set while the broker does not follow the store, because the store may be older than its view.
    frozen: FrozenView | None = None
    # The broker's setting of this name, or 0 if it is unset. The operator applies it to Topics without `replicas`.
    default_replication_factor: int = 0
    # The PartitionSets that have disappeared from the store, and of which the broker has a copy. The report stays valid
    # while the broker is down.
    losses: LossReport = NO_LOSSES
    # After all brokers were down, they wait before they remove objects from the bucket, in case this cluster is a clone
    # whose original still uses them. True once that wait is over for this incarnation
    # (docs/design/tiering.md#a-newer-bucket).
    has_waited: bool = False
    # The other brokers that this one finds slow or cannot reach.
    slow_peers: tuple[SlowPeer, ...] = ()
    # The IP address of the broker's pod, or empty if it is unknown. Pods reuse addresses, so connect to it only with
    # `certificate`.
    address: str = ""
    # The name of the Cluster.
    cluster: str = ""
    # How long the broker counts as alive after a renewal.
    lease_duration_ms: int = 10_000
    # Kubernetes MicroTime values. They come from the broker's clock, so readers never compare them with their own.
    acquire_time: str = ""
    renew_time: str = ""
    # `spec.leaseTransitions`, which rises whenever another incarnation takes the Lease over.
    transitions: int = 0
    uid: str = ""
    resource_version: str = ""

    @property
    def name(self) -> str:
        """Name of the Lease object."""
        return lease_name(self.cluster, self.broker_id)

    @property
    def held(self) -> bool:
        """Whether a broker holds the Lease. False after the broker released it."""
        return self.incarnation != ""

    @property
    def is_outdated(self) -> bool:
        """Whether the current or last holder is from before the previous release, and so cannot run beside this one."""
        return self.format_version < MIN_FORMAT

    @property
    def held_for_s(self) -> float:
        """The time between the takeover of the Lease and its last renewal, or 0 if either is unknown."""
        try:
            held_for = datetime.fromisoformat(self.renew_time) - datetime.fromisoformat(self.acquire_time)
        except TypeError, ValueError:
            return 0.0
        return abs(held_for.total_seconds())  # The broker's clock may have been set back.

    @property
    def has_recent_address(self) -> bool:
        """Whether the broker runs in a pod, and has started so recently that clients may still use an old address."""
        return bool(self.address) and self.held_for_s < ADDRESS_WAIT_S

    @property
    def identity(self) -> BrokerIdentity:
        """The broker in the form that `transitions` uses."""
        return BrokerIdentity(
            self.broker_id,
            self.generation,
            self.incarnation,
            self.rack,
            self.state is BrokerPhase.DRAINING or not self.writable,
            self.node,
            writable=self.writable,
        )

    @classmethod
    def from_object(cls, obj: Object) -> BrokerLease:
        """Read a stored Lease. Raises `MALFORMED` when it is not one of a broker."""
        metadata, spec = obj["metadata"], obj["spec"]
        annotations = metadata.get("annotations") or {}
        listeners = json.loads(annotations.get(ANNOTATION_LISTENERS, "{}"))
        http = annotations.get(ANNOTATION_HTTP)
        incarnation = spec.get("holderIdentity") or ""
        format_version = _announced_format_version(annotations, spec.get("leaseTransitions", 0))
        # The annotations are leftovers if another incarnation wrote them. A released Lease has no holder to compare with.
        written_by = annotations.get(ANNOTATION_INCARNATION, incarnation)
        is_by_holder = not incarnation or written_by == incarnation
        # A broker does not overwrite the annotations of format versions that it does not know. Each of these therefore
        # counts only if the broker's version includes it.
        stuck = annotations.get(ANNOTATION_STUCK_TRANSACTIONS, "") if format_version >= FORMAT_5 else ""
        frozen = annotations.get(ANNOTATION_FROZEN_VIEW) if format_version >= FORMAT_7 else None
        default_factor = annotations.get(ANNOTATION_DEFAULT_FACTOR) if format_version >= FORMAT_8 else None
        losses = annotations.get(ANNOTATION_LOST_SLICES) if format_version >= FORMAT_8 else None
        slow_peers = annotations.get(ANNOTATION_SLOW_PEERS) if format_version >= FORMAT_9 else None
        return cls(
            broker_id=int(annotations[ANNOTATION_BROKER_ID]),
            incarnation=incarnation,
            generation=int(annotations[ANNOTATION_GENERATION]),
            listeners={name: Endpoint(entry["host"], entry["port"]) for name, entry in listeners.items()},
            rack=annotations.get(ANNOTATION_RACK) or None,
            state=BrokerPhase(annotations[ANNOTATION_STATE]),
            http=_parse_endpoint(http) if http else None,
            writable=annotations.get(ANNOTATION_WRITABLE) != "false",
            full=annotations.get(ANNOTATION_FULL) == "true",
            storage=StorageReport.parse(annotations.get(ANNOTATION_STORAGE) or ""),
            unopened=annotations.get(ANNOTATION_UNOPENED) or "",
            node=annotations.get(ANNOTATION_NODE) or None,
            retired=int(annotations.get(ANNOTATION_RETIRED) or 0),
            format_version=format_version,
            stuck_transactions=stuck,
            flush=annotations.get(ANNOTATION_FLUSH_REPORT, ""),
            certificate=(annotations.get(ANNOTATION_CERTIFICATE) or "") if is_by_holder else "",
            stamp=int(annotations.get(ANNOTATION_STAMP) or 0) if format_version >= FORMAT_7 else 0,
            volume_id=annotations.get(ANNOTATION_VOLUME_ID, "") if format_version >= FORMAT_7 else "",
            frozen=FrozenView.parse(frozen) if frozen else None,
            default_replication_factor=int(default_factor or 0),
            losses=parse_loss_report(losses or ""),
            has_waited=format_version >= FORMAT_8 and annotations.get(ANNOTATION_HAS_WAITED) == "true",
            slow_peers=parse_slow_peers(slow_peers or ""),
            address=_announced_address(annotations, spec.get("leaseTransitions", 0)),
            cluster=(metadata.get("labels") or {}).get(LABEL_CLUSTER, ""),
            lease_duration_ms=1000 * spec.get("leaseDurationSeconds", 10),
            acquire_time=spec.get("acquireTime") or "",
            renew_time=spec.get("renewTime") or "",
            transitions=spec.get("leaseTransitions", 0),
            uid=metadata.get("uid", ""),
            resource_version=metadata.get("resourceVersion", ""),
        )

    def annotations_object(self) -> dict[str, str]:
        """Return the annotations with the broker's details. Empty ones are included, to overwrite stale values."""
        listeners = {name: {"host": host, "port": port} for name, (host, port) in self.listeners.items()}
        annotations = {
            ANNOTATION_BROKER_ID: str(self.broker_id),
            ANNOTATION_GENERATION: str(self.generation),
            ANNOTATION_LISTENERS: json.dumps(listeners, sort_keys=True),
            ANNOTATION_STATE: self.state.value,
            ANNOTATION_RACK: self.rack or "",
            ANNOTATION_HTTP: f"{self.http.host}:{self.http.port}" if self.http is not None else "",
            ANNOTATION_WRITABLE: "true" if self.writable else "false",
            ANNOTATION_STORAGE: self.storage.to_annotation(),
            ANNOTATION_UNOPENED: self.unopened,
            ANNOTATION_FULL: "true" if self.full else "",
            ANNOTATION_NODE: self.node or "",
            ANNOTATION_RETIRED: str(self.retired) if self.retired else "",
            ANNOTATION_FORMAT_VERSION: f"{self.format_version}/{self.transitions}",
            ANNOTATION_STUCK_TRANSACTIONS: self.stuck_transactions,
            ANNOTATION_FLUSH_REPORT: self.flush,
            ANNOTATION_CERTIFICATE: self.certificate,
            ANNOTATION_INCARNATION: self.incarnation,
            ANNOTATION_STAMP: str(self.stamp),
            ANNOTATION_VOLUME_ID: self.volume_id,
            ANNOTATION_FROZEN_VIEW: self.frozen.to_annotation() if self.frozen is not None else "",
            ANNOTATION_DEFAULT_FACTOR: str(self.default_replication_factor or ""),
            ANNOTATION_LOST_SLICES: self.losses.to_annotation(),
            ANNOTATION_HAS_WAITED: "true" if self.has_waited else "",
            ANNOTATION_SLOW_PEERS: format_slow_peers(self.slow_peers),
        }
        if self.address:  # The counter invalidates a stale value.
            annotations[ANNOTATION_POD_ADDRESS] = f"{self.address}/{self.transitions}"
        return annotations

    def spec_object(self) -> dict[str, Any]:
        """Return the JSON shape of `spec`. The duration is rounded up, because Leases store whole seconds."""
        return {
            "holderIdentity": self.incarnation,
            "leaseDurationSeconds": max(1, -(-self.lease_duration_ms // 1000)),
            "acquireTime": self.acquire_time,
            "renewTime": self.renew_time,
            "leaseTransitions": self.transitions,
        }

    def to_object(self) -> Object:
        """Return the Kubernetes Lease to store."""
        return new_object(
            LEASE,
            self.name,
            self.spec_object(),
            labels={LABEL_CLUSTER: self.cluster} if self.cluster else None,
            annotations=self.annotations_object(),
            uid=self.uid,
            resource_version=self.resource_version,
        )


def _announced_format_version(annotations: Mapping[str, str], transitions: int) -> int:
    """Return the format version that the current or last holder of a Lease announced.

    An older broker leaves the annotation in place when it takes the Lease over, but it increments `leaseTransitions`. The
    annotation therefore includes that counter, and applies only while the counter matches.
    """
    version, _, announced_at = annotations.get(ANNOTATION_FORMAT_VERSION, "").partition("/")
    if version.isdecimal() and announced_at == str(transitions):
        return released_format(int(version))
    return FORMAT_2


def _announced_address(annotations: Mapping[str, str], transitions: int) -> str:
    """Return the pod's address, unless an earlier holder of the Lease has announced it."""
    address, _, announced_at = annotations.get(ANNOTATION_POD_ADDRESS, "").partition("/")
    return address if announced_at == str(transitions) else ""


def lowest_format_version(leases: Iterable[BrokerLease]) -> int:
    """Return the cluster's format version: the highest that every broker supports, including brokers that are down.

    A stopped broker below `MIN_FORMAT` does not lower the result, because it must be upgraded before it runs again.
    """
    return max(MIN_FORMAT, min((lease.format_version for lease in leases), default=MIN_FORMAT))


# The limit on the text of `BrokerLease.unopened`, which every renewal of the Lease repeats.
_MAX_UNOPENED_CHARACTERS: Final = 4_000
# Keeps a damaged range such as `0-999999999` from expanding to a huge set.
_MAX_RANGE_LENGTH: Final = 10_000


def format_partitions(partitions: Iterable[tuple[str, int]]) -> str:
    """Format (topic, partition) pairs as `orders:0-3,7 users:1`, for `BrokerLease.unopened`.

    Partitions that do not fit into `_MAX_UNOPENED_CHARACTERS` are silently left out.
    """
    numbers_by_topic: dict[str, list[int]] = {}
    for topic, number in partitions:
        numbers_by_topic.setdefault(topic, []).append(number)
    words: list[str] = []
    remaining = _MAX_UNOPENED_CHARACTERS
    for topic, numbers in sorted(numbers_by_topic.items()):
        ranges = _format_ranges(numbers)
        # Drop the second half of the ranges until the word fits, with its colon and the space after it.
        while ranges and len(topic) + len(",".join(ranges)) + 2 > remaining:
            del ranges[len(ranges) // 2 :]
        if not ranges:
            break
        word = f"{topic}:{','.join(ranges)}"
        words.append(word)
        remaining -= len(word) + 1
    return " ".join(words)


def _format_ranges(numbers: Iterable[int]) -> list[str]:
    """Return the runs of consecutive numbers, such as `0-3` and `7`."""
    runs: list[range] = []
    for number in sorted(numbers):
        if runs and runs[-1].stop == number:
            runs[-1] = range(runs[-1].start, number + 1)
        else:
            runs.append(range(number, number + 1))
    return [f"{run[0]}-{run[-1]}" if len(run) > 1 else str(run[0]) for run in runs]


def parse_partitions(text: str) -> dict[str, frozenset[int]]:
    """Parse the output of `format_partitions` into partitions by topic, skipping malformed parts."""
    numbers_by_topic: dict[str, frozenset[int]] = {}
    for word in text[:_MAX_UNOPENED_CHARACTERS].split():
        topic, _, ranges = word.partition(":")
        numbers: set[int] = set()
        for part in ranges.split(","):
            numbers.update(_parse_range(part))
        if numbers:
            numbers_by_topic[topic] = frozenset(numbers)
    return numbers_by_topic


def _parse_range(text: str) -> range:
    """Parse `0-3` or `7`. A malformed range is empty, and a very long one is truncated."""
    first, _, last = text.partition("-")
    if not last:
        last = first
    if not (first.isdecimal() and last.isdecimal()):
        return range(0)
    start = int(first)
    return range(start, min(int(last), start + _MAX_RANGE_LENGTH) + 1)


def http_endpoint(lease: BrokerLease, internal_listener: str) -> Endpoint | None:
    """Return the address at which to reach a broker's HTTP server, or None if it has none.

    A broker may announce a wildcard address such as `0.0.0.0`, to which no other machine can connect. The host of its
    listener named `internal_listener` is then used instead, or else the host of its first listener.
    """
    if lease.http is None:
        return None
    host = lease.http.host
    if _is_wildcard_address(host):
        names = [internal_listener, *lease.listeners]
        host = next((lease.listeners[name].host for name in names if name in lease.listeners), host)
    return Endpoint(host, lease.http.port)


def _is_wildcard_address(host: str) -> bool:
    try:
        return ip_address(host).is_unspecified
    except ValueError:
        return False


def _parse_endpoint(text: str) -> Endpoint:
    host, _, port = text.rpartition(":")
    return Endpoint(host, int(port))
