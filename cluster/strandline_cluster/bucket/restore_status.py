"""What a Cluster asks to restore from a bucket, and how far that restore has come. Does no I/O.

A new Cluster can restore the data of an earlier cluster, its *source*, before it serves any client. `BootstrapSpec` is
the user's request, read from `spec.bootstrap`. `RestoreStatus` is the progress. It is stored as JSON in the annotation
`ANNOTATION_RESTORE` on the ClusterState, in the shape of `Cluster.status.restore`. Brokers do not start until the status
`is_finished`, so that clients never see a partial restore. See docs/design/backup.md#restoring-from-the-manifest.
"""

import json
from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final, NamedTuple

from strandline_cluster.bucket.bucket_spec import provider_of
from strandline_cluster.validation.quantity import format_time, parse_time_ms

ANNOTATION_RESTORE: Final = "strandline.io/restore"
ANNOTATION_RESTORED_AT: Final = "strandline.io/restored-at"
ANNOTATION_NEEDS_AUTHORIZATION: Final = "strandline.io/needs-authorization"
"""Set on the ClusterState by `tier restore`, which runs before the Cluster exists, if the source had authorization."""
ANNOTATION_RESTORED_AS_OF: Final = "strandline.io/restored-as-of"
"""Set on the ClusterState by `tier restore --as-of`, which writes no status."""
ANNOTATION_TEMPORARY: Final = "strandline.io/temporary"
"""Set to "true" on the ClusterState of a cluster that only brings back single topics.

See docs/design/backup.md#restoring-an-earlier-time.
"""
ANNOTATION_ACCEPT_RETENTION: Final = "strandline.io/accept-retention"
"""Set by a user on a Topic or a Cluster, to accept a shorter retention after a restore to an earlier time.

The value must name that time, so an annotation that stays in Git does not approve the same change after another restore.
"""
# Values of `spec.bootstrap.fromBucket`.
NEVER: Final = "Never"
IF_PRESENT: Final = "IfPresent"
REQUIRED: Final = "Required"
# The fields that identify an object storage server.
_SERVER_FIELDS: Final = ("provider", "account", "endpointUrl")
# The fields that a source inherits from `spec.tiering` only if both are on the same server.
_CONNECTION_FIELDS: Final = ("endpointUrl", "region", "pathStyle", "caBundle", "credentialsSecret")


def canonical_time(text: str) -> str:
    """Return an RFC 3339 time in UTC and whole seconds. Any other text is returned unchanged."""
    try:
        return format_time(parse_time_ms(text.upper()))
    except ValueError, OverflowError:
        return text


class RestorePhase(StrEnum):
    """Brokers start only in the phases `COMPLETED` and `SKIPPED`."""

    PENDING = "Pending"
    RESTORING = "Restoring"
    STALLED = "Stalled"
    COMPLETED = "Completed"
    SKIPPED = "Skipped"


class RecoveryTarget(StrEnum):
    """The state that a restore returns to: the last restore point, or everything that was uploaded."""

    POINT = "Point"
    NEWEST = "Newest"


class RestoreStatus(NamedTuple):
    """The value of the annotation. `text` is its stored form, which a compare-and-swap tests."""

    text: str

    @classmethod
    def of(cls, phase: RestorePhase, **fields: Any) -> RestoreStatus:
        """Return a status with these fields of `Cluster.status.restore`. None and empty values are omitted."""
        given = {name: value for name, value in fields.items() if value not in (None, "", [])}
        return cls(json.dumps({**given, "phase": phase.value}, sort_keys=True, separators=(",", ":")))

    @property
    def fields(self) -> dict[str, Any]:
        """The JSON object. A malformed annotation reads as `Pending`, so that no partial restore is served."""
        try:
            fields: dict[str, Any] = json.loads(self.text)
            RestorePhase(fields["phase"])  # raises ValueError for an unknown phase
        except ValueError, KeyError, TypeError:
            return {"phase": RestorePhase.PENDING.value}
        return fields

    @property
    def phase(self) -> RestorePhase:
        """The phase."""
        return RestorePhase(self.fields["phase"])

    @property
    def is_finished(self) -> bool:
        """Whether brokers may start."""
        return self.phase in (RestorePhase.COMPLETED, RestorePhase.SKIPPED)

    @property
    def source_cluster_id(self) -> str:
        """The id of the source cluster. It is set when the copy begins, and never changes."""
        return str(self.fields.get("sourceClusterId", ""))

    @property
    def as_of(self) -> str:
        """The earlier time that is restored, if any. It is set together with `source_cluster_id`."""
        return str(self.fields.get("asOf", ""))


class BootstrapSpec(NamedTuple):
    """`Cluster.spec.bootstrap`. `source` has the shape of `spec.tiering`, with the inherited fields filled in."""

    from_bucket: str
    """Whether to restore: `NEVER`, `REQUIRED`, or `IF_PRESENT` to restore only if the bucket has a source."""
    is_implied: bool
    """Whether the spec leaves `fromBucket` unset. The user may then not know that the bucket has a source."""
    cluster_id: str
    """The id of the cluster to restore, or an empty string if the restore must find the source itself."""
    source: Mapping[str, Any] | None
    """The bucket to restore from, or None if the spec names no separate source."""
    skip_topics: frozenset[str]
    recovery_target: RecoveryTarget
    allows_gaps: bool
    """Whether the restore may continue although objects are missing from the bucket."""
    as_of: str
    """The earlier time to restore, in the form of `canonical_time`, or an empty string for the present."""
    replaces: str
    """The id of a cluster that has already succeeded the source, or an empty string. It confirms that a restore with
    `as_of`, `cluster_id` or `source` may leave out the records of that successor.
    """
    point_time: str
    """The time of the restore point to return to, in the form of `canonical_time`, or an empty string for the newest."""

    @classmethod
    def of(cls, cluster_spec: Mapping[str, Any]) -> BootstrapSpec:
        """Read it from a Cluster's spec."""
        given = cluster_spec.get("bootstrap") or {}
        source = given.get("source")
        if source is not None:
            source = _with_inherited_fields(source, cluster_spec.get("tiering") or {})
        return cls(
            from_bucket=given.get("fromBucket", IF_PRESENT if cluster_spec.get("tiering") else NEVER),
            is_implied="fromBucket" not in given,
            cluster_id=given.get("clusterId", "").lower(),
            source=source,
            skip_topics=frozenset(given.get("skipTopics") or ()),
            recovery_target=RecoveryTarget(given.get("recoveryTarget", RecoveryTarget.POINT)),
            allows_gaps=given.get("allowGaps", False),
            as_of=canonical_time(given.get("asOf", "")),
            replaces=given.get("replaces", "").lower(),
            point_time=canonical_time(given.get("pointTime", "")),
        )


def _with_inherited_fields(source: Mapping[str, Any], tiering: Mapping[str, Any]) -> dict[str, Any]:
    """Return `spec.bootstrap.source`, with the fields that it omits taken from `spec.tiering`."""
    server = {**tiering, "provider": provider_of(tiering)}
    is_same_server = all(source.get(name) in (None, server.get(name)) for name in _SERVER_FIELDS)
    names = ["provider", "account", "bucket"]
    # The credentials of `spec.tiering` must never reach another server.
    if is_same_server:
        names.extend(_CONNECTION_FIELDS)
    inherited = {name: tiering[name] for name in names if name in tiering}
    return {**inherited, **source}
