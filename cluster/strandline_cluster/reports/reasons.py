"""The catalogue of problems: each reason of a condition, with its advice and its effect on the object's status. Pure.

Every object has three *summary conditions*, which kubectl, Flux and Argo CD read: `Ready`, `Reconciling` and `Stalled`.
The operator derives them from the effects of the object's problems (docs/design/control-loop.md#status-from-outcomes).
Brokers and the console show the advice.

Each member of `Reason` is one kind of problem. Besides its name, it has the advice for the user, an `Effect` on the
summary conditions, and a `Listing` that says where the status shows it. For example, `SecretNotFound` has the effect
`WAITING`, so the object is not `Ready` but is `Reconciling`. If the Secret is still missing after the time in
`DEADLINES_S`, the object becomes `Stalled`.

A member's docstring is its meaning for users, in Markdown. `make docs` writes it to docs/reference/reasons.md, and fails
if it is missing. The messages in its `text` blocks are compared with real ones by a test.
"""

from enum import Enum, StrEnum, auto
from typing import Final, Self


class Readiness(Enum):
    """What a problem does to the `Ready` condition."""

    FALSE = auto()
    UNKNOWN = auto()
    """`Ready` is Unknown, unless another problem makes it False."""
    MENTIONED = auto()
    """`Ready` stays True, but its reason and message name the problem, because lists show no other condition."""
    TRUE = auto()


class Progress(Enum):
    """Which of `Reconciling` and `Stalled` a problem makes True."""

    RECONCILING = auto()
    """The problem is expected to end without a user's action."""
    STALLED = auto()
    """A user must act."""
    NEITHER = auto()


class Effect(Enum):
    """What a problem does to the summary conditions. Each member combines one `Readiness` with one `Progress`."""

    WAITING = Readiness.FALSE, Progress.RECONCILING
    BLOCKED = Readiness.FALSE, Progress.STALLED
    IDLE = Readiness.FALSE, Progress.NEITHER
    UNCONFIRMED = Readiness.UNKNOWN, Progress.RECONCILING
    UNKNOWN = Readiness.UNKNOWN, Progress.NEITHER
    DEGRADED = Readiness.MENTIONED, Progress.RECONCILING
    NEEDS_ACTION = Readiness.MENTIONED, Progress.STALLED
    WARNING = Readiness.MENTIONED, Progress.NEITHER
    CHANGING = Readiness.TRUE, Progress.RECONCILING
    CHANGE_BLOCKED = Readiness.TRUE, Progress.STALLED
    NOTE = Readiness.TRUE, Progress.NEITHER

    def __init__(self, readiness: Readiness, progress: Progress) -> None:
        self.readiness = readiness
        self.progress = progress
        self.is_unready = readiness is Readiness.FALSE
        self.is_stalled = progress is Progress.STALLED

    @property
    def stalled(self) -> Effect:
        """The effect that replaces this one when the problem outlasts its time in `DEADLINES_S`.

        `Stalled` becomes True. An Unknown `Ready` becomes False, and any other `Ready` is unchanged.
        """
        if self.readiness in (Readiness.FALSE, Readiness.UNKNOWN):
            return Effect.BLOCKED
        return Effect.CHANGE_BLOCKED if self.readiness is Readiness.TRUE else Effect.NEEDS_ACTION


class Listing(Enum):
    """Where a status lists a problem."""

    OWN_CONDITION = auto()
    """In a condition whose type is the reason."""
    STATUS_PROBLEMS = auto()
    """In an entry of `status.problems`."""
    SUMMARY = auto()
    """Only in the summary conditions."""


class Reason(StrEnum):
    """The reasons of conditions. Programs may rely on these values."""

    advice: str
    """What the user should do next. It is shown unless the individual problem comes with advice of its own."""
    effect: Effect
    """The usual effect. A problem may state another, for example if the brokers keep serving."""
    listing: Listing

    def __new__(
        cls,
        value: str,
        advice: str = "",
        effect: Effect = Effect.WAITING,
        listing: Listing = Listing.OWN_CONDITION,
    ) -> Self:
        """Create a member from a row of the catalogue."""
        reason = str.__new__(cls, value)
        reason._value_ = value
        reason.advice, reason.effect, reason.listing = advice, effect, listing
        return reason

    READY = "Ready", "", Effect.NOTE, Listing.SUMMARY
    """The resource works, and has no problem that its summary would mention."""
    CREATING = "Creating", "Wait: it is being created.", Effect.WAITING, Listing.SUMMARY
    """The operator is creating the resource. A new Cluster also reports this while it searches its bucket for a
    predecessor, unless `fromBucket` is `Required`.
    """
    WAITING_FOR_BROKERS = (
        "WaitingForBrokers",
        "Wait for the brokers to start; if they do not, check their logs.",
        Effect.WAITING,
        Listing.SUMMARY,
    )
    """A broker is down or has not started yet. With three replicas, the other brokers still serve every partition, but
    a [second failure](docs/guides/failures.md) stops writes. A new Cluster also accepts its tenants only when its
    brokers have started.

    ```text
    Cluster demo: WaitingForBrokers: 2 of 3 brokers run
    Cluster demo: PartitionsUnderReplicated: 6 of 6 partitions have replicas that are not in sync: __consumer_offsets-0,
      __consumer_offsets-1, __consumer_offsets-2, orders-0, orders-1 and 1 more
    ```

    ```text
    Topic orders: PartitionsUnderMinIsr: 3 of 3 partitions reject acks=all, because fewer replicas are in sync than
      min.insync.replicas: orders-0, orders-1, orders-2
    ```
    """
    PARTITIONS_OFFLINE = "PartitionsOffline", "Start the broker that has an in-sync replica.", Effect.WAITING
    """Some partitions have no leader, so clients can neither write nor read them. The
    [runbook](docs/operations.md#partitionsoffline) covers the loss of all in-sync replicas.
    """
    PARTITIONS_LOST = "PartitionsLost", "Accept the write-back that the Cluster offers.", Effect.BLOCKED
    """PartitionSet objects are missing, although their topic was not deleted. The partitions are offline, but brokers
    keep the records and can [write the objects back](docs/guides/kubernetes-backup.md#lost-partitionsets).
    """
    BROKER_DEMOTED = (
        "BrokerDemoted",
        "To drain another node before the broker has returned, set slow.broker.demotion.enable to false.",
        Effect.WARNING,
    )
    """One broker is much slower than the others, or cannot reach them. The operator has [moved its
    leaderships](docs/guides/failures.md#a-broker-is-slow-or-cut-from-its-peers), and writes no longer wait for it. If
    only one link is bad, the fault may be at its other end, which `strandline_peer_delay_seconds` shows.

    ```text
    Cluster demo: BrokerDemoted: broker 2 is demoted, because the volume of broker 2 is slow; it returns after 1 min
      without that fault. Check the IOPS and throughput limits of its volume, and replace the volume if it is faulty. To
      drain another node before the broker has returned, set slow.broker.demotion.enable to false.
    ```
    """
    API_SERVER_UNREACHABLE = (
        "ApiServerUnreachable",
        "Check the broker's log, and the network between its node and the API server.",
        Effect.WAITING,
    )
    """A broker runs, but does not renew its Lease.

    See [what to check](docs/guides/platforms.md#when-the-api-server-fails).
    """
    LEASES_OVERDUE = (
        "LeasesOverdue",
        "Check a broker's log for throttling (429), failing admission webhooks and missing permissions.",
        Effect.WARNING,
    )
    """Most brokers cannot renew their Leases in time.

    See [what to check](docs/guides/platforms.md#when-the-api-server-fails).
    """
    API_SERVER_SLOW = (
        "ApiServerSlow",
        "Check the admission webhooks and the load of the API server.",
        Effect.WARNING,
    )
    """A write of the operator took more than 4 s within the last 30 s, so failovers are slow."""
    STORE_IS_OLDER = (
        "StoreIsOlder",
        "Start all brokers with their volumes; they write the newer state back.",
        Effect.WAITING,
    )
    """The cluster's Kubernetes objects were restored from a backup, or lost. Running leaders keep serving, but
    failovers and changes stop until the brokers have [written their state
    back](docs/guides/kubernetes-backup.md#finish-the-recovery).
    """
    HISTORIES_DIVERGED = (
        "HistoriesDiverged",
        "Choose the history to keep with the annotation strandline.io/recover-from.",
        Effect.BLOCKED,
    )
    """Some brokers have served from restored objects while the brokers with the newer state were down, and both groups
    may have acknowledged records. The message shows one value of the annotation for each history. Logs that contradict
    the chosen history stay on the volumes, in directories that end in `-diverged`.
    """
    PARTITIONS_UNDER_MIN_ISR = (
        "PartitionsUnderMinIsr",
        "Start the missing broker, or lower min.insync.replicas.",
        Effect.WAITING,
    )
    """Writes with `acks=all` are rejected, because fewer than `min.insync.replicas` replicas are in sync. Reads
    continue.
    """
    PARTITIONS_UNDER_REPLICATED = (
        "PartitionsUnderReplicated",
        "If this persists, check for a broker that is dead, slow or throttled.",
        Effect.NOTE,
    )
    """A replica is out of sync, or a partition has fewer replicas than its default. Clients are not affected."""
    REASSIGNING = "Reassigning", "No action is needed.", Effect.WAITING
    """Partitions of the topic are [moving to other brokers](docs/guides/scaling.md#move-partitions). The message names
    the broker for which each move waits. `Ready` stays True, unless the topic is changing its replication factor.
    """
    REPLICAS_OVERRIDDEN = (
        "ReplicasOverridden",
        "Reassign the partitions again, or change spec.replicas.",
        Effect.NOTE,
    )
    """A reassignment has left partitions with another number of replicas than `spec.replicas`. The topic works
    normally.
    """
    TOO_FEW_REPLICAS = (
        "TooFewReplicas",
        "Raise spec.replicas to at least min.insync.replicas, or add brokers.",
        Effect.WARNING,
    )
    """The topic has fewer replicas than its `min.insync.replicas`, so `acks=all` needs only the number in the message."""
    REBALANCING = "Rebalancing", "No action is needed.", Effect.CHANGING
    """Partitions are moving between brokers. The message names any
    [wait](docs/guides/maintenance.md#what-waits-for-what).
    """
    HOT_PARTITION = (
        "HotPartition",
        "Add partitions to the topic, spread its keys more evenly, or give a starved broker more CPU.",
        Effect.NOTE,
    )
    """With `rebalance: Continuous`, one partition uses over 60% of its leader. It stays where it is, and more brokers
    do not help.
    """
    MACHINES_SHARED = (
        "MachinesShared",
        "Add machines, or accept that one failure may affect two replicas.",
        Effect.NOTE,
    )
    """Two replicas of a partition are on one node. Kubernetes does not move a running pod, so delete the pod that the
    message names when a node is free.
    """
    RACKS_SHARED = (
        "RacksShared",
        "Spread the brokers over three racks, or accept that the outage of one may affect two replicas.",
        Effect.NOTE,
    )
    """Two replicas of a partition are in one [rack](docs/guides/pods.md#spread-over-zones), and the partition spans
    fewer than three racks.
    """
    RESOURCE_CONFLICT = (
        "ResourceConflict",
        "Rename or delete the object that shows this condition; the other one may be in use.",
        Effect.BLOCKED,
    )
    """The Cluster needs a name that another object already has, or two Topics name the same topic. If a restore created
    one of the Topics, delete that one with `deletionPolicy: Retain`. Within a namespace, the remaining Topic [keeps the
    records](docs/guides/gitops.md#move-a-clients-topic-into-git).
    """
    INVALID_CONFIG = "InvalidConfig", "Correct the setting that the message names.", Effect.BLOCKED
    """The operator cannot apply a field of the manifest. An existing topic keeps serving with its previous settings,
    and a Cluster ignores an invalid default.

    ```text
    Topic orders: InvalidConfig: spec.config: Unknown topic config name: retension.ms (did you mean retention.ms?)
    ```
    """
    NOT_ENOUGH_BROKERS = (
        "NotEnoughBrokers",
        "Add brokers, or lower the topic's number of replicas.",
        Effect.BLOCKED,
    )
    """Each replica of a partition needs its own broker, and too few are available, so the topic is not created yet.
    Brokers that are down or cordoned do not count. On a Cluster, an [internal topic
    waits](docs/guides/topics.md#choose-the-replication-factor).

    ```text
    Topic payments: NotEnoughBrokers: 5 replicas are requested, but the Cluster has 3 brokers; lower spec.replicas or
      add brokers
    ```
    """
    TOO_MANY_PARTITIONS = "TooManyPartitions", "Request fewer partitions, or delete topics.", Effect.BLOCKED
    """The partitions would exceed the [cluster's limits](docs/reference/topic-settings.md#cluster-wide-settings), which
    you can also raise.
    """
    NOT_SUPPORTED = "NotSupported", "Change the field that the message names.", Effect.BLOCKED
    """The manifest requests something that Strandline does not support. A Topic keeps its previous settings meanwhile."""
    NO_LISTENER = (
        "NoListener",
        "Add a listener with authentication to the Cluster, or remove the password from the User.",
        Effect.BLOCKED,
    )
    """The User has a password, but no listener accepts passwords. A Table reports it if its writer has no listener to
    use; name a User's Secret in its `spec.source`.
    """
    ACCESS_NOT_STATED = (
        "AccessNotStated",
        "Set the fields of the Cluster that the message names.",
        Effect.BLOCKED,
    )
    """A listener has no `authentication`, or only some listeners are open and `authorization` is unset. The spec is not
    applied until you [set the field](docs/guides/authentication.md#open-a-listener). A Cluster that an earlier
    release has [left open](docs/guides/upgrade.md#clusters-that-are-open) reports this too, as do its workers.
    """
    UNAUTHENTICATED_LISTENER = (
        "UnauthenticatedListener",
        "Add authentication to the listener that the message names.",
        Effect.NOTE,
    )
    """Clients outside Kubernetes need no credentials. The condition ends when the brokers have restarted with
    [authentication](docs/guides/authentication.md).
    """
    LISTENER_CLOSED = (
        "ListenerClosed",
        "Add an ipBlock for the listener's clients to spec.networkPolicy.clients.",
        Effect.WARNING,
    )
    """The NetworkPolicy [admits no client outside Kubernetes](docs/guides/listeners.md#admit-clients-from-outside) to
    an external listener.
    """
    ROUTES_NOT_READY = (
        "RoutesNotReady",
        "Check the Gateway and the routes that the message names.",
        Effect.NEEDS_ACTION,
    )
    """Clients cannot connect through [the gateway](docs/guides/listeners.md#share-one-address)."""
    CLUSTER_NOT_FOUND = (
        "ClusterNotFound",
        "Create the Cluster that the Topic names, or correct clusterRef.",
        Effect.BLOCKED,
    )
    """The Cluster in the object's `clusterRef` does not exist."""
    NAMESPACE_NOT_ALLOWED = (
        "NamespaceNotAllowed",
        "Add the namespace to its Cluster's tenants, or, for trusted Users, to allowedNamespaces.",
        Effect.BLOCKED,
    )
    """The Cluster in another namespace is missing, or does not accept this namespace as a
    [tenant](docs/guides/tenants.md).
    """
    OUTSIDE_TENANT = (
        "OutsideTenant",
        "Use the name that the message suggests, which starts with the tenant's prefix.",
        Effect.BLOCKED,
    )
    """A name or an ACL is outside the tenant's prefix."""
    TENANT_LIMIT_EXCEEDED = (
        "TenantLimitExceeded",
        "Delete topics or Users, lower the retention, or raise the tenant's limit.",
        Effect.BLOCKED,
    )
    """The object would exceed a [limit of its tenant](docs/guides/tenants.md#limits)."""
    TENANCY_SUSPENDED = (
        "TenancySuspended",
        "Enable authorization without allowEveryoneIfNoAclFound.",
        Effect.BLOCKED,
    )
    """The Cluster [cannot serve tenants](docs/guides/tenants.md#when-something-changes), because its ACLs would not
    keep them apart.
    """
    TENANTS_REJECTED = (
        "TenantsRejected",
        "Correct spec.tenants for the namespaces that the message names.",
        Effect.WARNING,
    )
    """The Cluster [does not accept](docs/guides/tenants.md#when-something-changes) some of the namespaces that
    `spec.tenants` selects.
    """
    TENANTS_UNREADABLE = (
        "TenantsUnreadable",
        "Check that the operator may list the namespaces that the message names.",
        Effect.WARNING,
    )
    """The operator [cannot list the objects](docs/guides/tenants.md#when-something-changes) of some tenants."""
    OPERATOR_REMOVED = (
        "OperatorRemoved",
        "Install the operator again. Until then no leader fails over, and deletions wait.",
        Effect.CHANGE_BLOCKED,
        Listing.SUMMARY,
    )
    """The operator was uninstalled. The brokers keep serving with their current leaders."""
    SCALE_DOWN_REFUSED = (
        "ScaleDownRefused",
        "Change the topics as the message says, or keep the brokers.",
        Effect.NEEDS_ACTION,
    )
    """The remaining brokers would be too few, or their volumes too small. Nothing has moved."""
    APPLYING = "Applying", "Wait: the operator is applying the change.", Effect.WAITING, Listing.SUMMARY
    """The operator has not finished applying the newest spec. A Cluster usually stays `Ready` meanwhile."""
    PODS_NOT_RUNNING = (
        "PodsNotRunning",
        "Inspect the pods that the message names: kubectl describe pod.",
        Effect.WAITING,
    )
    """A pod does not start or keeps crashing, and the message has the cause from Kubernetes. **Do not delete a volume
    to make a broker start.** If a Table's pod has `ImagePullBackOff`, push the writer's image or set the chart's
    `tables.image`.
    """
    ACCESS_LOST = (
        "AccessLost",
        "Restore the credentials Secret, create the users again, or accept their loss.",
        Effect.WARNING,
    )
    """The credentials Secret was deleted, so the users that Kafka clients had created are gone. The message names an
    [incident](docs/guides/kubernetes-backup.md#incidents) to accept. It may omit a user that was created in the minute
    before the deletion.
    """
    CRDS_OUTDATED = (
        "CrdsOutdated",
        "Apply the CRDs of the operator's version, and then the manifests that use the missing fields.",
        Effect.WARNING,
    )
    """The [installed CRDs](docs/guides/install.md#outdated-crds) lack the named kinds or fields, which the API
    server drops.
    """
    OPERATOR_CLOCK_SKEW = (
        "OperatorClockSkew",
        "Repair the time synchronization (NTP) of the operator's node or of the control plane.",
        Effect.WARNING,
    )
    """The clocks of the operator and the API server differ by more than 30 s. The operator continues from the last time
    on which they agreed. It takes the API server's time instead if that is later and a broker confirms it. If the two
    clocks never agreed, it uses the API server's clock, unless its own and a broker's are both later. A grace period
    must always end by the API server's clock too.
    """
    IMAGE_DIFFERS = (
        "ImageDiffers",
        "Upgrade the older of the two: the brokers with spec.image, or the operator with its chart.",
        Effect.NOTE,
    )
    """The brokers have another image than the operator, as during an [upgrade](docs/guides/upgrade.md). The comparison
    ignores the registry. Two images with the same tag also count as equal if only one of them has a digest.
    """
    BROKERS_TOO_OLD = (
        "BrokersTooOld",
        "Upgrade the brokers to the release that the message names, or suspend the Cluster and then set spec.image.",
        Effect.NEEDS_ACTION,
    )
    """A broker from [before the previous release](docs/guides/upgrade.md#from-earlier-versions) is running, so the
    operator applies no Topic and moves no partition.
    """
    DOWNGRADE_REJECTED = (
        "DowngradeRejected",
        "Set spec.image to the image that the message names, and keep the volumes.",
        Effect.NEEDS_ACTION,
    )
    """A broker's image is too old for the data on its volume, so the rolling update has stopped."""
    TOPICS_RETAINED = (
        "TopicsRetained",
        "Apply a Topic for each topic that the message names, to manage or to delete it.",
        Effect.NOTE,
    )
    """Some topics have no Topic resource, as after a deletion with `deletionPolicy: Retain`. The message counts them,
    and names up to 20.
    """
    POD_TEMPLATE_REJECTED = (
        "PodTemplateRejected",
        "Correct the fields of spec.pod that the message names.",
        Effect.BLOCKED,
    )
    """The brokers' pods cannot be built from [`spec.pod`](docs/guides/pods.md#add-sidecars-variables-and-volumes)."""
    POD_FIELDS_IGNORED = (
        "PodFieldsIgnored",
        "Remove the fields that the message names from spec.pod.",
        Effect.NOTE,
    )
    """The operator ignores some fields of [`spec.pod`](docs/guides/pods.md#add-sidecars-variables-and-volumes)."""
    SECRET_NOT_FOUND = "SecretNotFound", "Create the Secret that the message names.", Effect.WAITING
    """A Secret is missing. Brokers are not restarted until a listener's Secret exists, and the Cluster is `Stalled` if
    their pods already mount it. A User reports this for the Secret with its password, which you must [create and
    label](docs/guides/authentication.md#keep-existing-passwords).
    """
    CERTIFICATE_NOT_ISSUED = (
        "CertificateNotIssued",
        "Apply the remedy in the message before the listener's certificate expires.",
        Effect.NEEDS_ACTION,
    )
    """The operator [cannot issue or renew](docs/guides/listeners.md#let-the-operator-issue-certificates) a listener's
    certificate.
    """
    LISTENER_CA_EXPIRING = (
        "ListenerCaExpiring",
        "Give the CA a validity of several years, and restart all clients with its new certificate.",
        Effect.WARNING,
    )
    """The CA with which clients verify a listener has at most 90 days left. You can also [replace
    it](docs/guides/listeners.md#replace-the-ca).
    """
    REQUEST_REFUSED = "RequestRefused", "Fix the API server error in the message.", Effect.BLOCKED
    """A quota, a webhook or a missing permission blocks the operator. A rejected write for one Topic stalls only that
    Topic.
    """
    TOPOLOGY_KEY_REFUSED = (
        "TopologyKeyRefused",
        "Allow the node label in the operator's values, or choose another.",
        Effect.CHANGE_BLOCKED,
    )
    """The chart's `brokers.rackKeys` lacks the Cluster's `rack.topologyKey`. Brokers have no rack meanwhile, unless
    they already use that label.
    """
    PAUSED = "Paused", "Remove the annotation strandline.io/paused when you are done.", Effect.WAITING
    """The operator applies no changes to the object. Failovers and deletions continue.

    An object that was created before the pause stays `Ready`.
    """
    SUSPENDING = "Suspending", "Wait: the brokers are flushing to the bucket and stopping.", Effect.WAITING
    """The Cluster is being [suspended](docs/guides/maintenance.md#suspend-a-cluster). It stays `Ready` while the
    brokers flush to the bucket. They all stop when the flush completes, has made no progress for 20 s, or has run for
    10 minutes.
    """
    SUSPENDED = "Suspended", "Set spec.suspended to false to start the brokers again.", Effect.IDLE
    """No broker runs, and all partitions count as offline. The Cluster's Topics and Tables report it too. The message
    says whether the bucket has everything.
    """
    WAKING = "Waking", "Wait for the brokers; if one does not start, check its pod's events.", Effect.WAITING
    """All brokers are starting after a suspension. The wake ends when all of them run, or 10 minutes after the first
    one. For 30 s after the first start, the other brokers keep their leaderships. Unclean elections, rebalances and
    scale-downs wait until the wake has ended.
    """
    ROLLING_UPDATE = "RollingUpdate", "Wait: brokers restart one after the other.", Effect.CHANGING
    """Brokers are restarting with a new spec. The message names any
    [wait](docs/guides/maintenance.md#what-waits-for-what).
    """
    EVICTIONS_BLOCKED = (
        "EvictionsBlocked",
        "Let the drain retry, and remove the cause that the message names.",
        Effect.NOTE,
    )
    """The disruption budget [allows no eviction](docs/guides/maintenance.md#what-waits-for-what), so `kubectl drain`
    retries. This is normal for a minute after a broker has started.
    """
    VOLUMES_GROWING = "VolumesGrowing", "Wait: the volumes are being expanded.", Effect.CHANGING
    """The volumes are smaller than `storage.size`, and their storage class is expanding them."""
    VOLUMES_CANNOT_GROW = (
        "VolumesCannotGrow",
        "Use a storage class that can expand volumes, or resolve the error of its driver.",
        Effect.CHANGE_BLOCKED,
    )
    """A larger `storage.size` needs a storage class with `allowVolumeExpansion`. The message has any error of its
    driver.
    """
    VOLUMES_DELETED = (
        "VolumesDeleted",
        "Delete the pods of those claims one at a time, while all replicas are in sync.",
        Effect.NEEDS_ACTION,
    )
    """A broker's claim is deleted, and its volume is lost when the pod ends. Rolling updates and suspensions therefore
    wait. Give every topic at least two replicas before you [replace the
    volume](docs/guides/failures.md#a-volume-is-lost).
    """
    INTERNAL_ERROR = "InternalError", "Check the operator's log.", Effect.BLOCKED
    """The operator has failed unexpectedly while it handled the object. Report this as a bug."""
    PRODUCERS_REFUSED = (
        "ProducersRefused",
        "Delete a topic, lower a retention, or add space.",
        Effect.WAITING,
        Listing.SUMMARY,
    )
    """Brokers reject producers, because the [volumes are almost full](docs/operations.md#diskpressure)."""
    RECORDS_LOST = (
        "RecordsLost",
        "Find out who deleted objects from the bucket; `strandline topics delete-records` discards the lost range.",
        Effect.WARNING,
    )
    """Records were damaged or missing, and no good copy existed. The Topic's `status.lost` names them. The
    [runbook](docs/operations.md#recordslost) covers a loss in the bucket. After a loss on a volume, the problem lasts
    for a day or until that broker restarts.

    If the message names a `-diverged` directory, that replica had committed records that its leader lacks. The
    directory has the replica's whole former log. Copy the records that you need, and then remove it.
    """
    TIERING_STUCK = (
        "TieringStuck",
        "Compare the bucket with the log of the partition that the message names.",
        Effect.WARNING,
    )
    """A partition's log [contradicts its objects in the bucket](docs/operations.md#tieringstuck), so brokers neither
    upload nor delete its records.
    """
    TRANSACTION_HANGS = (
        "TransactionHangs",
        "Abort the transaction with the command in the message, if its application has ended.",
        Effect.WARNING,
    )
    """A transaction has been [open for a minute longer](docs/operations.md#transactionhangs) than
    `transaction.max.timeout.ms`. `read_committed` consumers wait at its first record.
    """
    TRANSACTIONS_STUCK = (
        "TransactionsStuck",
        "Bring back the brokers of the partition that the message names.",
        Effect.WARNING,
    )
    """A transaction has been decided for over a minute, but one of its partitions [does not accept the
    marker](docs/operations.md#transactionsstuck).
    """
    RESTORING = "Restoring", "Wait: the Cluster is being restored from the bucket.", Effect.WAITING
    """The Cluster is being [restored](docs/guides/restore.md). No broker and no writer of a Table starts before that
    has finished.
    """
    RESTORE_STALLED = (
        "RestoreStalled",
        "Apply the remedy in the message, so that the restore can continue.",
        Effect.BLOCKED,
    )
    """The [restore](docs/guides/restore.md#if-the-restore-stalls) cannot continue, so the Cluster serves no client. It
    retries at least once a minute. `status.restore.reason` has the cause:

    | cause | meaning |
    |---|---|
    | `SourceAlive` | The predecessor still writes to the bucket, or is suspended. |
    | `BucketUnreachable`, `BucketRejected` | The endpoint, the credentials or the network are wrong. |
    | `NotFound` | The prefix has no such cluster. After a change of namespace or name, set `clusterId`. |
    | `Ambiguous` | Several clusters fit, as after an empty start. Set `clusterId`. |
    | `AuthorizationRequired` | The old cluster enforced ACLs, and this one would not. |
    | `Damaged` | Objects are missing or damaged. Recover them, or set `pointTime`, `allowGaps` or `skipTopics`. |
    | `PointUnusable` | The restore point is damaged, missing, withdrawn, or much older than the last upload. |
    | `TransactionsSplit` | A partition lags in the last tails. Choose a `pointTime` from the message. |
    | `TailsUnusable` | A tail is missing, damaged or denied. Recover it, or accept the loss with `pointTime`. |
    | `InvalidSelection` | `pointTime` needs `recoveryTarget: Point`. |
    | `NoHistory` | The bucket cannot show the time of `asOf`. |
    | `HasSuccessor` | The source is replaced or gone. Remove `asOf`, `clusterId` or `source`, or set `replaces`. |
    | `TemporaryStorage` | The pod's temporary directory is full or fails. |
    | `UnknownTopic` | The selection names a topic that the bucket lacks. `strandline tier ls` shows the names. |
    | `NotEmpty` | This cluster has already run, or a purge of its unfinished copy has begun. |
    | `SourceChanged` | `clusterId` or `asOf` changed after the copy began. |
    """
    AS_OF_NOT_APPLIED = (
        "AsOfNotApplied",
        "Remove spec.bootstrap.asOf, and restore into a new Cluster.",
        Effect.WARNING,
    )
    """Only a new Cluster can [return to an earlier time](docs/guides/undo.md), so nothing was changed."""
    RETENTION_HELD = (
        "RetentionHeld",
        "Correct the retention, or accept it with the annotation that the message names.",
        Effect.NEEDS_ACTION,
    )
    """The settings would delete records of a [restore to an earlier time](docs/guides/undo.md#earlier-times)."""
    RETENTION_PENDING = (
        "RetentionPending",
        "Revert the change before its time, or approve it with the annotation that the message names.",
        Effect.WARNING,
    )
    """A shorter retention or `retentionGracePeriod` [waits for the grace
    period](docs/guides/topics.md#delay-a-shorter-retention), and applies by itself afterwards.
    """
    RECOVERY_HELD = (
        "RecoveryHeld",
        "Sync Git or correct the objects that the message names, then accept what remains.",
        Effect.NEEDS_ACTION,
    )
    """The brokers have written their state back, and clients are served. The Cluster, Topics and Users may come from an
    old backup, so the operator [does not apply what differs](docs/guides/kubernetes-backup.md#the-hold). The Cluster
    names the first 20 differences, and Topics and Users name their own. Act soon, because purges, and sometimes uploads,
    wait until the hold ends.
    """
    DELETING = "Deleting", "Wait: it is being deleted.", Effect.WAITING, Listing.SUMMARY
    """The object is marked for deletion, and the operator is finishing its cleanup."""
    NOT_UNDELETED = "NotUndeleted", "Choose one of the topics that the message lists.", Effect.NOTE
    """An undelete has failed, because the topic id is unknown or [a new topic has the
    name](docs/guides/topics.md#a-name-that-was-reused).
    """
    UNDELETE_WAITS_FOR_CONSUMERS = (
        "UndeleteWaitsForConsumers",
        "Stop the consumers of the groups that the message names.",
        Effect.NEEDS_ACTION,
    )
    """Groups have members on the [new topic](docs/guides/topics.md#a-name-that-was-reused) that an undelete must
    replace.
    """
    PREDECESSOR_DELETED = (
        "PredecessorDeleted",
        'Set the annotation strandline.io/undelete to "true" for the earlier records, or to "false" to accept their loss.',
        Effect.NOTE,
    )
    """The topic is new, and an earlier topic of its name can still be undeleted."""
    RETENTION_ADOPTED = (
        "RetentionAdopted",
        "Declare the settings that the message names in the manifest, or remove them from the Topic.",
        Effect.NOTE,
    )
    """The Topic has adopted an existing topic, and kept a setting that the manifest lacks. That setting deletes records
    earlier than the default.
    """
    BROKERS_NOT_REPORTING = (
        "BrokersNotReporting",
        "Check the broker's log, and that the operator may connect to its HTTP port.",
        Effect.UNKNOWN,
        Listing.STATUS_PROBLEMS,
    )
    """A running broker has not responded to the operator for 30 s, often because a network policy blocks the port
    `http`. Clients may be unaffected. The status keeps the broker's last known problems, and `TieringReachable` and
    `TieringProtected` are Unknown.

    ```text
    Cluster demo: BrokersNotReporting: the operator cannot poll broker 0, so problems there are unknown. Check the
      broker's log, and that the operator may connect to its HTTP port.
    ```
    """
    COPIER_NOT_REPORTING = (
        "CopierNotReporting",
        "Check the events and the log of the Mirror's pod.",
        Effect.UNCONFIRMED,
    )
    """The Mirror's copier does not report to the operator, so its progress is unknown."""
    WRITER_NOT_REPORTING = (
        "WriterNotReporting",
        "Check the events and the log of the Table's pod.",
        Effect.UNCONFIRMED,
    )
    """The Table's writer has not reported for a minute, so its lag, rows and last commit are unset. Delete the pod if
    it hangs.
    """
    TEMPORARY_CLUSTER = (
        "TemporaryCluster",
        "Delete the Table, or create it for the original Cluster.",
        Effect.BLOCKED,
    )
    """A [temporary cluster](docs/guides/undo.md#earlier-times) runs no writer for a Table."""
    # Brokers report these (`strandline_broker.problems.Kind`).
    PARTITION_UNAVAILABLE = (
        "PartitionUnavailable",
        "Remove the cause; the leader keeps retrying, and its log has the details.",
        Effect.WAITING,
        Listing.STATUS_PROBLEMS,
    )
    """A leader cannot accept or serve records. Its volume is full or fails, the bucket is newer, it cannot load the
    coordinator of an internal partition, or it [waits for the repair](docs/operations.md#a-leader-waits-for-a-repair)
    of damaged batches. Without a coordinator, the groups or transactional ids of that partition get NOT_COORDINATOR.

    ```text
    Cluster demo: RequestsFailing: orders-0 on broker 0: Produce requests fail with KAFKA_STORAGE_ERROR. Check
      DiskPressure, TieringReachable, the volume and the broker's log.
    Topic orders: PartitionUnavailable: orders-0 on broker 0: the leader cannot write to its disk, and no other replica
      can take over. Free or add space if the volume is full; otherwise check the volume and its node.
    ```
    """
    REQUESTS_FAILING = (
        "RequestsFailing",
        "Check the other problems and the leader's log; if neither has a cause, restart the leader.",
        Effect.WAITING,
        Listing.STATUS_PROBLEMS,
    )
    """Requests have failed or hung for 20 s, often because of another problem. The message names a partition, an API or
    an unreachable broker. An internal partition stands for the offset commits, transactions or share groups that its
    coordinator serves. An unreachable broker affects the transactions and share fetches that need both brokers. The
    problem also ends when clients stop trying.
    """
    COORDINATOR_LOADING = (
        "CoordinatorLoading",
        "Wait, because a restart of the broker begins the load again; check its CPU, its volume and the other problems.",
        Effect.WAITING,
        Listing.STATUS_PROBLEMS,
    )
    """The new leader of an internal partition has been loading its state for 20 s, which normally takes under a second.
    Its groups or transactional ids get COORDINATOR_LOAD_IN_PROGRESS, which clients retry. If the log is large, look for
    `CleanerStopped` and for a transaction that has been open for long. After a restore or a loss of records, the state
    comes from the bucket, so check `TieringReachable`.
    """
    ERRORS_RETURNED = (
        "ErrorsReturned",
        "Check the other problems and the broker's log.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """A broker has returned the same error from one API for 20 s. One client may be the cause, for example with a
    timeout that is too short. The 20 s start again when a broker starts or stops, and the problem ends 7 s after the
    last error.
    """
    CONNECTIONS_FAILING = (
        "ConnectionsFailing",
        "Read the broker's log, which has the address and the reason of each failed connection.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """For 20 s, connections to a listener have failed for the same reason. "Admits no new client" means that TLS, SASL
    or a connection limit rejects clients, which one wrong password can cause on a quiet listener. "Closes connections"
    means that the broker fails admitted clients, because of a bug, a lack of memory or an unreadable file. If
    `strandline_net_connections` only grows, an application does not close its clients. If the connections are needed,
    raise `max.connections` with `kafka-configs.sh`, which needs no restart, unlike a change of `spec.brokerConfig`. The
    problem ends with the next admitted client, or 15 s after the last failure.

    ```text
    Cluster demo: ConnectionsFailing: broker 0: listener PLAINTEXT admits no new client, because the broker has reached
      max.connections. Close unused connections, or raise the limit.
    ```
    """
    AUTHENTICATION_UNAVAILABLE = (
        "AuthenticationUnavailable",
        "Let the broker read the token issuer's keys and the cluster's users; it retries by itself.",
        Effect.WAITING,
        Listing.STATUS_PROBLEMS,
    )
    """For 20 s, a broker has lacked the keys of the token issuer or the cluster's users, and has no cached copy.
    Established connections keep working. For keys, check the issuer's URL, its CA and the network policies. For users,
    check the API server and the brokers' Role.
    """
    DISK_STALLED = (
        "DiskStalled",
        "Check the volume and its node; the broker resumes by itself when the disk responds.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """A broker's volume does not respond, so in-sync replicas on other brokers take over its leaderships. If it does
    not recover, [replace it](docs/guides/failures.md#a-volume-is-lost).

    ```text
    Cluster demo: DiskStalled: broker 1: a read or write of the volume has missed its deadline. Check the volume and its
      node; the broker resumes by itself when the disk responds.
    ```
    """
    SLOW_ACKNOWLEDGEMENTS = (
        "SlowAcknowledgements",
        "Check the named volume, CPU or network; if it is saturated, add capacity or reduce the load.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """For 40 s of the last minute, a tenth of a leader's writes have waited over 500 ms, or its event loop was blocked
    for a tenth of the time. Delays from quotas do not count. The problem ends after a minute without slow writes. The
    message names the slow part:

    | part | what to check |
    |---|---|
    | a volume | Raise its IOPS and throughput if they are at a limit. Otherwise replace it or its node. |
    | an event loop | See the [runbook](docs/operations.md#the-event-loop-is-delayed). |
    | a network | Check the node for packet loss and exhausted bandwidth, and check the network policies. |
    | only a follower | It replicates slowly. Check its log and `strandline_sync_duration_seconds`. |

    ```text
    Cluster demo: SlowAcknowledgements: broker 0: many writes take over 500 ms, because the volume of broker 0 is slow.
      Check the named volume, CPU or network; if it is saturated, add capacity or reduce the load.
    ```
    """
    JOURNAL_UNAVAILABLE = (
        "JournalUnavailable",
        "Check the broker's free space and offline logs, and give a busy volume more throughput.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """For a minute, a broker on a slow volume has had to sync logs one by one instead of through its journal. Records
    are as safe as before, but writes to many partitions take longer. The journal keeps filling up, lacks free space, or
    has files that offline logs still need. Below 6.25 GiB, a larger volume also gets a larger journal. Never delete a
    `journal-*` file.
    """
    CLOCK_SKEW = (
        "ClockSkew",
        "Repair the time synchronization (NTP) of the node whose clock is wrong; no restart is needed.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """A broker's [clock](docs/guides/failures.md#a-clock-is-wrong) has differed from the other brokers' by more than 30 s
    for 10 s.

    | the message says | effect |
    |---|---|
    | the broker uses the agreed time instead | It follows the majority, so everything expires on time. |
    | no majority decides | Deletion by age follows the last agreed time or the earlier clock, so volumes may fill. |
    | the machine may have slept | Deletion by age is late. If the clock is right, start the other brokers. |
    | no other broker has confirmed the clock | Compaction and deletion by age have waited for ten minutes. |
    """
    INODES_LOW = (
        "InodesLow",
        "Enlarge the volume, which adds inodes, or keep fewer segments with a shorter retention or a higher segment.ms.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """A volume has used 85% of its inodes (`tiering_disk_throttle_percent`). Each segment needs three, or four if it is
    tiered, and each replica up to 25 more. Producers are not throttled, but a volume without a free inode is full. From
    83%, a broker frees inodes by deleting uploaded segments, so repair failing uploads first.
    `strandline_disk_free_inodes` shows how many are left.
    """
    LIMIT_NEARLY_REACHED = (
        "LimitNearlyReached",
        "Delete what the largest user no longer needs, or raise the limit if it is a setting.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """A [limit](docs/reference/limits.md) that all clients share is 80% used, would be reached if another broker failed
    (from about 67% with three brokers), or is half used and has rejected a request in the last five minutes. The
    warning about 80% ends below 78%. The message names the largest user, and counts names that differ only in a
    generated suffix as one. `strandline_limit_usage_ratio` shows each limit:

    | limit | usual cause | freed automatically |
    |---|---|---|
    | `transactional_ids` | Flink's default sink, or an id for each request | after 7 days, or earlier |
    | `groups`, `committed_offsets` | a group for each pod or request | when offsets expire, except share groups |
    | `share_state` | a share group for each pod | when the topic is purged |
    | `group_members`, `group_metadata` | consumers that are never closed | when they stop |
    | `share_sessions`, `share_session_partitions`, `share_partitions` | the same | when they stop |
    | `partitions`, `access_rules`, `client_quotas`, `configured_groups`, `users` | tests that leave them | never |
    """
    NO_ROOM_FOR_REPLICA = (
        "NoRoomForReplica",
        "Enlarge the volume, shorten a retention, or revert the change; the copy starts by itself when there is room.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """A new replica waits, because its records that are not in the bucket do not fit on the broker's volume. Uploaded
    segments count as free space. After the copy, the usage must be 2 percentage points below
    `tiering_disk_throttle_percent`, or without a bucket below `tiering_disk_refuse_percent`. Existing replicas keep
    serving, and other moves continue. A replica that returns after a restart never waits.

    If uploads are failing, repair them first. After the replacement of a volume, the broker is not ready and rolling
    updates wait, until there is room or you reassign the partition.
    """
    INTER_BROKER_TOKEN_REJECTED = (
        "InterBrokerTokenRejected",
        "Give all brokers the same token; a new inter-broker Secret reaches running pods in about two minutes.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """Two brokers have different inter-broker tokens, so their replicas lag. This happens when a broker restarts just
    after the Secret `<cluster>-inter-broker` was changed or deleted. Restart no other broker. Outside Kubernetes, copy
    one `inter_broker_token_file` to all brokers.
    """
    LEADER_UNREACHABLE = (
        "LeaderUnreachable",
        "Check the network and the network policies between these brokers, and the leader's log.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """For 20 s, a follower has had no response from a broker that leads its partitions. A leader that no follower can
    reach is demoted if possible. Otherwise its partitions fall below `min.insync.replicas`.
    """
    DNS_FAILING = (
        "DnsFailing",
        "Check the DNS servers, such as CoreDNS, and the network policies for port 53; restart no broker until DNS works.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """For 20 s, every lookup of a name has hung or ended with a server failure. Open connections keep working, but new
    ones fail. On Kubernetes, each broker also looks up its headless Service every 10 s. A name that does not exist is
    not reported, and neither are the hosts of Azure Blob Storage and Google Cloud Storage, whose clients make their own
    lookups. If the message names the brokers' Service, rolling updates and drains wait for up to five minutes.
    """
    UNKNOWN_RACK = (
        "UnknownRack",
        "Use the brokers' racks in rack_subnets, and remove the subnets of zones without a broker.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """[`rack_subnets`](docs/guides/clients.md#read-within-a-zone) names a rack that no broker has, so the consumers in its
    subnets read from leaders in any zone. If the brokers have no racks, set `spec.rack`.
    """
    REPLICA_DAMAGED = (
        "ReplicaDamaged",
        "Keep the other replicas running, because the repair needs one; replace the disk if this recurs.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """A broker's copy of a partition fails a checksum or cannot be read, and the broker is replacing it. The Topic's
    `status.repaired` and `status.lost` show the outcome. Without tiering, `retention.ms` stops at a segment whose time
    index is unreadable. Delete its records with `strandline topics delete-records`, or replace the volume.
    """
    OBJECT_DAMAGED = (
        "ObjectDamaged",
        "Keep the volumes until the object is uploaded again, and find out what changes the bucket.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """An object in the bucket is damaged or missing, and a broker is uploading it again. `TieringProtected` is False."""
    CLEANER_STOPPED = (
        "CleanerStopped",
        "Remove the cause and watch the free space, because logs grow while they are not compacted.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """A broker no longer compacts some logs. If the cause is a [malformed
    batch](docs/guides/clients.md#invalid-batches), compaction resumes when that batch is deleted.
    """
    UPLOADS_FAILING = (
        "UploadsFailing",
        "Remove the cause; until then a restore would lack this data.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """A broker cannot write records, committed offsets or metadata to the bucket, so `TieringProtected` is False. Keep
    the volumes, and correct the credentials or the [bucket's policy](docs/guides/tiering.md#prepare-the-bucket).
    Clients are served until the [volumes fill up](docs/operations.md#diskpressure), and brokers upload the backlog by
    themselves.

    ```text
    Cluster demo: UploadsFailing: orders-0 on broker 0: records do not reach the bucket: ... Remove the cause; until
      then a restore would lack this data.
    ```
    """
    BUCKET_OPERATION_FAILING = (
        "BucketOperationFailing",
        "Check the bucket's policy and the credentials; the broker keeps retrying.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """The bucket responds, but one operation keeps failing, so `TieringReachable` is False. An object lock can cause
    this too. If deletions fail, deleted records stay in the bucket. "Wrong results" means that the server has failed
    [the probe](docs/guides/tiering.md#enable-tiering), and a failover or a restore may overlook objects, so upgrade or
    replace the server. "No local copy" means that objects have not had their [last
    check](docs/guides/tiering.md#missing-objects), and may be the only copy of their records.
    """
    DEAD_LETTERS_BLOCKED = (
        "DeadLettersBlocked",
        "Make the dead-letter topic writable, or unset the group's errors.deadletterqueue.topic.name to drop the records.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """A share group has failed for 10 s to write to its [dead-letter topic](docs/guides/share-groups.md#dead-letters). The
    failed records wait, and the group stops in that partition once `share.partition.max.record.locks` records have
    followed them. If a User declares the group, change the group's settings in that User's `spec.groups`.

    | cause | remedy |
    |---|---|
    | The topic is missing, or accepts no letters. | Give it `errors.deadletterqueue.group.enable=true`. |
    | The topic is compacted, or follows a mirror. | Choose another topic, or promote the mirror. |
    | The user who configured the group lacks Write. | Grant it, or set the topic's name again as another user. |
    | The group's configs cannot be read. | Restore the leader's access to the Kubernetes API. |
    | A partition of the topic fails. | See `strandline describe TOPIC`. |
    | The records are unreadable. | Repair the bucket, or set `errors.deadletterqueue.copy.record.enable=false`. |
    """
    SHARE_PARTITION_BLOCKED = (
        "SharePartitionBlocked",
        "Bring the records back, or move the share group's start offset past them.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """A share group cannot read its next records, and waits instead of skipping them. [Restore the
    objects](docs/operations.md#recordslost), or stop the consumers and run `strandline groups reset`.
    """
    CERTIFICATE_EXPIRING = (
        "CertificateExpiring",
        "Renew the certificate, or remove it if it is unused; brokers reload it without a restart.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """A [watched certificate](docs/guides/listeners.md#expiry) expires soon. With `tls.issuer: Operator`, start
    the operator, follow the Cluster's `Stalled` condition, or [replace the
    CA](docs/guides/listeners.md#replace-the-ca). If the problem outlasts a renewal by two minutes, the broker's log
    explains why it cannot load the new files.
    """
    CERTIFICATE_EXPIRED = (
        "CertificateExpired",
        "Renew the certificate, because new connections fail; brokers reload it without a restart.",
        Effect.WAITING,
        Listing.STATUS_PROBLEMS,
    )
    """A listener's certificate, that certificate's issuer or all of its client CAs have expired. Established
    connections and other listeners keep working.
    """
    CERTIFICATE_NAME_MISMATCH = (
        "CertificateNameMismatch",
        "Add the host to the certificate, or advertise a host that it has; clients that check the name fail.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """A listener's certificate is not valid for the host that a broker advertises there. Java clients and librdkafka
    check the name by default. On Kubernetes, `status.listeners` has the required names.
    """
    BUCKET_IS_NEWER = (
        "BucketIsNewer",
        "Stop the other cluster and accept the takeover, or restore the bucket into a new Cluster.",
        Effect.NEEDS_ACTION,
        Listing.STATUS_PROBLEMS,
    )
    """Another copy of this cluster has written to the bucket, so this cluster uploads and deletes nothing there, and
    `TieringProtected` is False. If this cluster started from an older backup, it also rejects producers and pauses
    retention. If a clone took the bucket while this cluster was running, clients are served until the volumes fill up.
    [Each choice gives up some data](docs/guides/kubernetes-backup.md#after-a-restore-of-objects-and-volumes).

    After you have accepted the takeover:

    - The other cluster's conflicting records and new topics stay in the bucket, where retention and compaction do not
      remove them.
    - A cluster from an older backup deletes the records that the other cluster has deleted. A cluster that was running
      keeps them, and gives up the clone's new records in those partitions.
    - Open transactions in tiered topics can end. Until then, `read_committed` consumers stop at them.
    - Until a partition gets its first record, or a minute after its first check, each new leader checks the bucket
      before it admits producers. If the bucket is unavailable for 30 s, the leader admits them anyway, and gives up the
      newer records that it has not taken from there.
    """
    BUCKET_CONTESTED = (
        "BucketContested",
        "Stop one of the two clusters, and accept the incident on the other.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """This cluster has taken the bucket from a running copy of itself, so it is probably a [fresh
    clone](docs/guides/kubernetes-backup.md#clones). It serves clients and uploads, but removes nothing from the bucket.
    If it is a test clone, stop it and accept `BucketIsNewer` on the original. To keep it, stop the original and accept
    the `contest-` incident.
    """
    SUPERSEDED = (
        "Superseded",
        "Send all clients to one of the two clusters, and delete the other.",
        Effect.WARNING,
        Listing.STATUS_PROBLEMS,
    )
    """Another cluster was restored from this cluster's bucket under the same namespace and name, and both are running.
    Each accepts writes that the other never sees, and `TieringProtected` is False. The problem ends 15 to 20 minutes
    after the restored cluster has stopped.
    """


class FindingReason(StrEnum):
    """The reasons of conditions that only report a state. Unlike a `Reason`, they have no effect on readiness."""

    BUCKET_ANSWERS = "BucketAnswers"
    """`TieringReachable` is True."""
    REFUSED = "Refused"
    """`TieringReachable` is False, and the bucket's error code is no valid reason. The message has the error."""
    UPLOADS_IN_TIME = "UploadsInTime"
    """`TieringProtected` is True."""
    UPLOADS_PENDING = "UploadsPending"
    """`TieringProtected` is True. No segment is uploaded yet, but none is late."""
    UPLOADS_LATE = "UploadsLate"
    """`TieringProtected` is False, because [uploads are late](docs/operations.md#tieringprotected-is-false)."""
    TAILS_LATE = "TailsLate"
    """`TieringProtected` is False, because a restore would [lose too much](docs/operations.md#tails-are-late)."""
    PARTITIONS_STUCK = "PartitionsStuck"
    """`TieringProtected` is False, because a log [contradicts the bucket](docs/operations.md#tieringstuck)."""
    TAILS_NOT_ANNOUNCED = "TailsNotAnnounced"
    """`TieringProtected` is Unknown. Check that the brokers run and reach the API server."""
    BUCKET_UNUSABLE = "BucketUnusable"
    """`TieringProtected` is Unknown, because `TieringReachable` is False."""
    PRODUCERS_THROTTLED = "ProducersThrottled"
    """`DiskPressure` is True. Brokers [slow down producers](docs/operations.md#diskpressure), but reject none yet."""
    FLUSHED = "Flushed"
    """`Restored` is True, with the records and offsets of a flush with stopped applications."""
    NOT_FLUSHED = "NotFlushed"
    """`Restored` is True, but not from such a flush. The message says what the restore guarantees."""
    DONE = "Done"
    """`Reconciling` is False."""
    NO = "No"
    """`Stalled` is False."""


DEADLINES_S: Final = {
    Reason.PODS_NOT_RUNNING: 600,
    Reason.SECRET_NOT_FOUND: 300,
    Reason.ROUTES_NOT_READY: 600,
    Reason.VOLUMES_GROWING: 3_600,
}
"""How long a problem may wait for something outside Strandline before it makes `Stalled` True."""
ADVICE: Final = {reason.value: reason.advice for reason in Reason if reason.advice} | {
    "DiskPressure": "Delete a topic, lower a retention, or add space.",
    "TieringProtected": "Check that the bucket is reachable and the upload rate limit is high enough.",
    "TieringReachable": "Check the bucket, its address, the credentials and the network.",
}
"""The advice for each reason, and for the types of conditions whose reasons vary."""
ADVICE_AFTER_VOLUME_LOSS: Final = "Produce the records again if their source has them, and check the disk."
"""Replaces the advice of `RecordsLost`, which is about the bucket."""
POSITIVE: Final = ("TieringReachable", "TieringProtected")
"""The condition types that are True when all is well. Other problem conditions are True while their problem exists."""
