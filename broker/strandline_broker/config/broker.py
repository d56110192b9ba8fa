"""The broker's configuration: every key with its type, default, limits and documentation.

Each field of `BrokerConfig` is one *key*. It is declared with `key`, which attaches its documentation and limits as a
`KeySpec`, so that parsing and validation need no separate list of settings.

In order of precedence, a value comes from `--set`, the environment (`STRANDLINE_<KEY>`), the YAML file or the default. A
key may also be spelled with Kafka's name for the setting (`socket.request.max.bytes`). `load` parses and validates all
sources, and returns an immutable configuration.

Defaults for topic configurations (`retention.ms`, `min.insync.replicas`, `remote.storage.enable`, ...) are not defined
here. They apply to the whole cluster and belong in `Cluster.spec.config`.
"""

import logging
import os
import re
import socket
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, fields
from ipaddress import ip_address
from pathlib import Path
from typing import Any

from strandline_broker.config.listeners import ListenerSettings, ResolvedListener, resolve
from strandline_broker.group.config import GroupConfig
from strandline_broker.net.limits import MAX_FRAME_BYTES_CEILING, Limits
from strandline_broker.security.exchange import OAUTHBEARER
from strandline_broker.txn.config import MAX_IDS, TransactionConfig
from strandline_cluster.model import Authorization
from strandline_cluster.model.cluster import STANDARD_AUTHORIZER
from strandline_cluster.settings.cluster_settings import CLUSTER_SETTINGS
from strandline_cluster.settings.rack_subnets import parse_rack_subnets
from strandline_cluster.settings.topic_config import TOPIC_CONFIGS, Unit, parse_whole_number, suggest
from strandline_tiered.stores.bucket_url import URL_FORMS, BucketUrl, is_bucket_url
from strandline_tiered.stores.counting_store import Prices
from strandline_tiered.stores.encryption import ENCRYPTION_TYPES, Encryption

logger = logging.getLogger(__name__)

INT_MAX = (1 << 31) - 1
LONG_MAX = (1 << 63) - 1
# The name under which `key` stores a `KeySpec` in the metadata of a dataclass field.
_METADATA_KEY = "key"

ENVIRONMENT_PREFIX = "STRANDLINE_"
# The operator passes `pod_address` without the prefix, so that brokers from before that key ignore the variable.
_POD_ADDRESS_VARIABLE = "BROKER_POD_ADDRESS"
# Options of other `strandline` commands and of the build, which share their environment with brokers.
_CLIENT_OPTIONS = ("SERVER", "PROPERTIES", "DEV_HOST", "COMPILE")
# Kubernetes sets such variables in every container for a Service whose name begins with `strandline`.
_SERVICE_VARIABLE = re.compile(r".*_SERVICE_(HOST|PORT)(_.*)?|.*_PORT_[0-9]+_(TCP|UDP|SCTP)(_.*)?")
_SERVICE_ADDRESS = re.compile(r"(tcp|udp|sctp)://.*")

MIN_TAIL_INTERVAL_MS = 1_000
DEFAULT_TAIL_INTERVAL_MS = 10_000
DIRECTORY_PREFIX = "dir:"

# Kafka's class names for the two replica selectors that `replica_selector_class` accepts.
LEADER_SELECTOR = "org.apache.kafka.common.replica.LeaderSelector"
RACK_AWARE_REPLICA_SELECTOR = "org.apache.kafka.common.replica.RackAwareReplicaSelector"
# Users are separated by semicolons, because certificate subjects contain commas. A YAML list arrives joined by commas.
_BETWEEN_USERS = re.compile(r"(?<!\\);|,\s*(?=User:)")

_REQUIRED = ("broker_id", "data_dir", "store")
# The type to which a value is converted, by its field's annotation.
_TYPES: dict[object, type] = {int: int, int | None: int, bool: bool, str: str, str | None: str}
# Keys that belong in `Cluster.spec.config`, with their names there. They are known only to give a helpful error.
_TOPIC_KEYS = {
    synonym.replace(".", "_"): config.name
    for config in TOPIC_CONFIGS.values()
    for synonym in (config.name, *config.broker_synonyms)
} | {name.replace(".", "_"): name for name in CLUSTER_SETTINGS}


@dataclass(frozen=True, slots=True)
class KeySpec:
    """The documentation and limits of a key.

    `kafka` is Kafka's name for the same setting, which DescribeConfigs shows and files may use.
    """

    doc: str
    kafka: str | None = None
    minimum: int | None = None
    maximum: int | None = None
    choices: tuple[str, ...] = ()
    check: Callable[[str], object] | None = None
    """Raises ValueError for an invalid text."""


def key(
    default: Any,
    doc: str,
    *,
    kafka: str | None = None,
    minimum: int | None = None,
    maximum: int | None = None,
    choices: tuple[str, ...] = (),
    check: Callable[[str], object] | None = None,
) -> Any:
    """Declare a field of BrokerConfig with its documentation and limits."""
    spec = KeySpec(doc, kafka, minimum, maximum, choices, check)
    return field(default=default, metadata={_METADATA_KEY: spec})


def spec_of(metadata: Any) -> KeySpec:
    """Return the KeySpec in a dataclass field's metadata."""
    spec = metadata[_METADATA_KEY]
    assert isinstance(spec, KeySpec)
    return spec


@dataclass(frozen=True, slots=True, kw_only=True)
class TieringConfig:
    """Keys of tiered storage; `key()` carries the documentation of each field."""

    tiering_bucket: str | None = key(
        None,
        "Destination of sealed segments: `s3://NAME[/PREFIX]`, `gs://NAME[/PREFIX]`, `az://CONTAINER@ACCOUNT[/PREFIX]`, "
        "or `dir:PATH` for a directory that all brokers share. If unset, all records stay on the brokers' volumes.",
    )
    tiering_endpoint_url: str | None = key(
        None, "Address of the bucket's server; unset means the provider's public cloud."
    )
    tiering_force_bucket: bool = key(
        default=False,
        doc="Start although this volume was used with another bucket, and `tiering_bucket` is unset or lacks that "
        "bucket's objects. Records that are only in the former bucket are unavailable.",
    )
    tiering_region: str | None = key(
        None, "Region of the bucket. If unset, it comes from the AWS environment."
    )
    tiering_path_style: str = key(
        "auto",
        "Whether to use path-style URLs (`endpoint/bucket`) instead of `bucket.endpoint`. `auto` uses them if "
        "`tiering_endpoint_url` is set.",
        choices=("auto", "true", "false"),
    )
    tiering_encryption_type: str | None = key(
        None,
        "Server-side encryption to request for each new object in S3. If unset, the bucket's default applies.",
        choices=ENCRYPTION_TYPES,
    )
    tiering_encryption_key_id: str | None = key(
        None, "ARN, id or alias of the KMS key. If unset, KMS uses the AWS managed key `aws/s3`."
    )
    tiering_ca_file: str | None = key(
        None,
        "PEM file with the CAs to trust for the bucket's server. If unset, the public CAs are trusted. Reloaded when it "
        "changes.",
    )
    tiering_credentials_directory: str | None = key(
        None,
        "Directory with the files `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and, for temporary keys, "
        "`AWS_SESSION_TOKEN`, or with `credentials` in the format of `~/.aws/credentials`. For Azure the file is "
        "`AZURE_STORAGE_ACCOUNT_KEY`, and for Google `GOOGLE_SERVICE_ACCOUNT_KEY`. Reloaded when the keys change. If "
        "unset, the provider's environment variables or the identity of the pod or machine apply.",
    )
    tiering_max_unuploaded_age_ms: int = key(
        600_000,
        "The upload deadline: the age at which a segment is sealed and uploaded even when it is not full. Restarts, "
        "leader changes and moves do not reset it.",
        minimum=1000,
    )
    tiering_restore_point_interval_ms: int = key(
        -1,
        "Interval between restore points, which counts as at least 1 s, or 0 for none. "
        "With -1, they come at the interval of the upload deadline, between a minute and a day, unless tails are off "
        "and the cluster uses no transactions. "
        "Each point uploads every partition that "
        "has new records, and deletions in the bucket wait for the next point.",
        minimum=-1,
        maximum=7 * 24 * 3_600_000,
    )
    tiering_tail_interval_ms: int | None = key(
        None,
        "Interval between tails, which store all new records and offsets between restore points. A restore then loses "
        "little more than this time. It is at least 1000, or 0 for no tails. If unset, it is 10000 unless restore points "
        "are off. Each tail writes one object for each broker and one more, and pauses the commits of transactions "
        "briefly.",
        minimum=0,
        maximum=3_600_000,
    )
    tiering_tail_span_ms: int = key(
        0,
        "How long tails may replace restore points and the upload deadline, which saves requests. The erasure of "
        "deleted records then lags by this time. With 0, both keep their own intervals.",
        minimum=0,
        maximum=24 * 3_600_000,
    )
    tiering_uploads_max: int = key(
        4, "Maximum number of concurrent segment uploads per broker.", minimum=1, maximum=64
    )
    tiering_upload_max_bytes_per_second: int = key(
        0, "Bytes per second that this broker uploads at most, on average; 0 for no limit.", minimum=0
    )
    tiering_cache_memory_bytes: int = key(
        64 << 20, "Size of the memory cache for records read from the bucket.", minimum=24 << 20
    )
    tiering_cache_disk_bytes: int = key(
        1 << 30,
        "Size of the disk cache for records read from the bucket. 0 disables it.",
        minimum=0,
    )
    tiering_scrub_interval_ms: int = key(
        6 * 3_600_000, "Interval between searches for missing and unused objects in the bucket.", minimum=1000
    )
    tiering_offsets_snapshot_interval_ms: int = key(
        60_000,
        "Interval between snapshots of changed group offsets to the bucket. Newer commits exist only on the brokers' "
        "volumes.",
        minimum=1000,
    )
    tiering_disk_throttle_percent: int = key(
        85,
        "Volume usage in percent at which the broker throttles producers because uploads cannot keep up. 100 disables "
        "throttling.",
        minimum=1,
        maximum=100,
    )
    tiering_disk_refuse_percent: int = key(
        95,
        "Volume usage in percent at which producers get the retriable KAFKA_STORAGE_ERROR. The remaining space is "
        "reserved for replication and internal topics. 100 disables this.",
        minimum=1,
        maximum=100,
    )
    tiering_prices: str = key(
        "",
        "Prices for `strandline_tier_monthly_cost`, as `name=number,...` of `per_gib_month`, `per_1000_puts`, "
        "`per_1000_gets`, `per_1000_lists`, `per_1000_deletes`, `per_gib_put`, `per_gib_got`; unset: those of S3 Standard "
        "in US dollars.",
    )

    @property
    def path_style(self) -> bool | None:
        """`tiering_path_style` in the form that `S3Config` expects."""
        return {"true": True, "false": False}.get(self.tiering_path_style)

    @property
    def prices(self) -> Prices:
        """The parsed `tiering_prices`."""
        return Prices.parse(self.tiering_prices)

    @property
    def tail_interval_ms(self) -> int:
        """The interval between tails that applies if there is a bucket, or 0 if they are off."""
        if self.tiering_tail_interval_ms is not None:
            return self.tiering_tail_interval_ms
        return DEFAULT_TAIL_INTERVAL_MS if self.tiering_restore_point_interval_ms else 0

    def parse_encryption(self) -> Encryption | None:
        """Return the encryption to request from the bucket. Raises ValueError."""
        try:
            return Encryption.parse(
                self.tiering_bucket or "", self.tiering_encryption_type, self.tiering_encryption_key_id
            )
        except ValueError as error:
            raise ValueError(f"tiering_encryption_type and tiering_encryption_key_id: {error}") from None

    def check_tiering(self) -> None:
        """Raise ValueError if the tiering settings are invalid or conflict."""
        try:
            Prices.parse(self.tiering_prices)
        except ValueError as error:
            raise ValueError(f"tiering_prices: {error}") from error
        if self.tiering_disk_throttle_percent > self.tiering_disk_refuse_percent:
            raise ValueError(
                "tiering_disk_throttle_percent: must not be above tiering_disk_refuse_percent="
                f"{self.tiering_disk_refuse_percent}"
            )
        self.parse_encryption()
        self._check_tails()
        bucket = self.tiering_bucket
        if bucket is None:
            return
        if bucket.startswith(DIRECTORY_PREFIX):
            self._check_directory_bucket(bucket.removeprefix(DIRECTORY_PREFIX))
            return
        if not is_bucket_url(bucket):
            raise ValueError(f"tiering_bucket: {bucket!r} is neither dir:PATH nor {URL_FORMS}")
        try:
            BucketUrl.parse(bucket)
        except ValueError as error:
            raise ValueError(f"tiering_bucket: {error}") from None

    def _check_tails(self) -> None:
        interval_ms = self.tail_interval_ms
        if 0 < interval_ms < MIN_TAIL_INTERVAL_MS:
            raise ValueError(
                f"tiering_tail_interval_ms: {interval_ms} is below {MIN_TAIL_INTERVAL_MS}; set 0 to turn tails off"
            )
        if interval_ms and self.tiering_restore_point_interval_ms == 0:
            raise ValueError(
                "tiering_tail_interval_ms: tails continue a restore point, but tiering_restore_point_interval_ms=0 "
                "turns those off; remove one of the two settings"
            )

    def _check_directory_bucket(self, path: str) -> None:
        if not path.strip():
            raise ValueError("tiering_bucket: dir: needs a path, as in dir:/var/lib/strandline/bucket")
        if self.tiering_endpoint_url is not None:
            raise ValueError("tiering_endpoint_url: only an s3://, gs:// or az:// bucket has an endpoint")
        for name in ("tiering_ca_file", "tiering_credentials_directory"):
            if getattr(self, name) is not None:
                raise ValueError(f"{name}: only an s3://, gs:// or az:// bucket needs it")


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerConfig(TieringConfig):
    """Configuration of one broker; `key()` carries the documentation of each field.

    Constructing one checks the keys against each other and raises ConfigError.
    """

    # Identity
    broker_id: int = key(
        -1, "Id of this broker, unique within its cluster.", kafka="node.id", minimum=0, maximum=INT_MAX
    )
    cluster_name: str = key("dev", "Name of the Cluster object that this broker belongs to.")
    cluster_id: str | None = key(
        None,
        "Id of the cluster. The broker rejects a volume with a different id. If unset, it comes from the volume or the "
        "cluster store.",
    )
    data_dir: str = key("", "Directory for this broker's logs and other data.", kafka="log.dirs")
    store: str = key("", "Where cluster state lives: `sqlite:PATH`, or `kubernetes`.")
    namespace: str = key("default", "Kubernetes namespace of the Cluster, with store=kubernetes.")
    rack: str | None = key(
        None, "Failure domain of this broker; replicas are spread over racks.", kafka="broker.rack"
    )
    rack_subnets: str = key(
        "",
        "Racks of the clients' addresses, as in `a=10.0.0.0/19,b=10.0.32.0/19`. A rack may repeat, and the longest prefix "
        "wins. With follower reads, Java and librdkafka consumers then read within their rack without `client.rack`.",
        check=parse_rack_subnets,
    )
    node: str | None = key(
        None,
        "Machine that this broker runs on. Copies of a partition are kept on different machines where there are enough.",
    )
    pod_address: str | None = key(
        None,
        "IP address at which other brokers reach this one without DNS. They use it only with `inter_broker_encryption`.",
    )
    placement_file: str | None = key(
        None,
        "JSON file with the rack and advertised addresses, which override the other settings. Reloaded when it changes.",
    )
    placement_wait_ms: int = key(
        0, "Time that a starting broker waits until placement_file has content.", minimum=0, maximum=INT_MAX
    )
    termination_message_file: str | None = key(
        None,
        "File to which the broker writes its incarnation, so that its supervisor can tell which one exited.",
    )

    # Listeners
    listeners: str = key(
        "PLAINTEXT://127.0.0.1:9092",
        "Where to listen: NAME://host:port,... An empty host means every address.",
        kafka="listeners",
    )
    advertised_listeners: str | None = key(
        None,
        "Addresses that clients are told to connect to, if they differ from `listeners`.",
        kafka="advertised.listeners",
    )
    listener_security_protocol_map: str = key(
        "",
        "NAME:PLAINTEXT, NAME:SSL, NAME:SASL_PLAINTEXT or NAME:SASL_SSL for each listener.",
        kafka="listener.security.protocol.map",
    )
    inter_broker_listener_name: str | None = key(
        None,
        "Listener that only brokers may use; needed to replicate. Leave it out of listener_security_protocol_map.",
        kafka="inter.broker.listener.name",
    )
    inter_broker_token_file: str | None = key(
        None,
        "File with the secret that authenticates brokers to each other: at least 32 random characters, the same for all "
        "brokers. Reloaded when it changes.",
    )
    inter_broker_encryption: bool = key(
        default=True,
        doc="Whether brokers use TLS with self-signed certificates between each other. Disable it only if something else "
        "encrypts the traffic, such as a service mesh.",
    )
    ssl_certificate_file: str | None = key(
        None, "PEM certificate chain of SSL listeners: one path, or NAME=path,... Reloaded when it changes."
    )
    ssl_key_file: str | None = key(None, "PEM private key of SSL listeners: one path, or NAME=path,...")
    ssl_client_ca_file: str | None = key(
        None, "PEM file of the authorities that sign client certificates: one path, or NAME=path,..."
    )
    ssl_client_auth: str = key(
        "none",
        "Whether clients must show a certificate: none, requested or required for SSL listeners, or NAME=required,... "
        "(SASL_SSL listeners only by name). The certificate's subject is the client's principal on SSL listeners.",
        kafka="ssl.client.auth",
    )
    sasl_enabled_mechanisms: str = key(
        "SCRAM-SHA-256,SCRAM-SHA-512",
        "Mechanisms enabled on SASL listeners: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER; or "
        "NAME=PLAIN+SCRAM-SHA-256,...",
        kafka="sasl.enabled.mechanisms",
    )
    sasl_users_file: str | None = key(
        None,
        "YAML or JSON file with SASL users in addition to the cluster's, created by `strandline users add`. Reloaded when"
        " it changes.",
    )
    sasl_users_directory: str | None = key(
        None,
        "Directory with a copy of the cluster's users, used if the cluster store is unavailable at startup. Set by the "
        "operator.",
    )
    sasl_oauthbearer_expected_audience: str | None = key(
        None,
        "Audience that OAUTHBEARER tokens must have. Use a name unique to this cluster, or tokens issued for other "
        "services will be accepted.",
        kafka="sasl.oauthbearer.expected.audience",
    )
    sasl_oauthbearer_expected_issuer: str | None = key(
        None,
        "Issuer of the tokens, as named in its discovery document. If unset, the issuer is the broker's Kubernetes "
        "cluster, and clients authenticate with service account tokens.",
        kafka="sasl.oauthbearer.expected.issuer",
    )
    sasl_oauthbearer_jwks_endpoint_url: str | None = key(
        None,
        "URL of the issuer's keys, which may be a file:// URL. If unset, it comes from the discovery document.",
        kafka="sasl.oauthbearer.jwks.endpoint.url",
    )
    sasl_oauthbearer_ca_file: str | None = key(
        None,
        "PEM file with the CAs that sign the HTTPS certificate of an external token issuer. It is read again for each "
        "request to the issuer. Unset: the CAs of the system.",
    )
    sasl_oauthbearer_sub_claim_name: str = key(
        "sub", "The claim with the user's name.", kafka="sasl.oauthbearer.sub.claim.name"
    )
    sasl_server_max_receive_size: int = key(
        16 << 10,
        "Largest request of a client that is not authenticated yet, in bytes.",
        kafka="sasl.server.max.receive.size",
        minimum=1024,
        maximum=INT_MAX,
    )
    sasl_authentication_timeout_ms: int = key(
        30_000, "Time that a client of a SASL listener has to authenticate.", minimum=1, maximum=INT_MAX
    )
    connection_failed_authentication_delay_ms: int = key(
        100,
        "Delay before the broker responds to a failed authentication and closes the connection.",
        kafka="connection.failed.authentication.delay.ms",
        minimum=0,
        maximum=INT_MAX,
    )
    connections_max_reauth_ms: int = key(
        0,
        "Time after which a client has to authenticate again on the same connection (KIP-368); 0 means never.",
        kafka="connections.max.reauth.ms",
        minimum=0,
    )
    authorizer_class_name: str | None = key(
        None,
        f"`{STANDARD_AUTHORIZER}`: enables ACLs. If unset, all operations are allowed. "
        "`Cluster.spec.authorization` replaces this setting and the next two.",
        kafka="authorizer.class.name",
    )
    super_users: str | None = key(
        None,
        "Principals that bypass ACLs, such as `User:alice;User:CN=ops,O=Example`.",
        kafka="super.users",
    )
    allow_everyone_if_no_acl_found: bool = key(
        default=False,
        doc="Whether all users, instead of only super users, may access a resource that has no ACLs.",
        kafka="allow.everyone.if.no.acl.found",
    )
    http_host: str = key("127.0.0.1", "Address of the HTTP port (health, metrics, /v1/partitions).")
    http_port: int = key(
        -1, "HTTP port. 0 picks a free port, and -1 disables the server.", minimum=-1, maximum=65535
    )

    # Topics
    auto_create_topics_enable: bool = key(
        default=True,
        doc="Whether a topic is created automatically when a client requests it.",
        kafka="auto.create.topics.enable",
    )
    num_partitions: int = key(
        1,
        "Default number of partitions of a new topic.",
        kafka="num.partitions",
        minimum=1,
        maximum=10_000,
    )
    default_replication_factor: int | None = key(
        None,
        "Replicas of a new topic whose Topic or client names no number, capped at the number of brokers. Once "
        "set, even to 3, it makes such topics block a scale-down below that number.",
        kafka="default.replication.factor",
        minimum=1,
        maximum=32767,
    )

    # Durability and the log
    flush: str = key(
        "Fsync",
        "Sync mode. A record is written with `Fsync` when the disk has it, "
        "and with `Replicated` when the in-sync replicas have it in memory, as in Kafka.",
        choices=("Fsync", "Replicated"),
    )
    journal_bytes: int = key(
        128 << 20,
        "Maximum size of the journal, which syncs small appends together if their syncs are slow. It takes at most 2 % of "
        "the volume. 0 turns it off.",
        minimum=0,
        maximum=1 << 30,
    )
    log_scrub_interval_ms: int = key(
        6 * 3_600_000, "Interval between passes that verify and repair all files on the volume.", minimum=1000
    )
    log_retention_check_interval_ms: int = key(
        300_000,
        "Interval between checks for segments to delete.",
        kafka="log.retention.check.interval.ms",
        minimum=1,
    )
    log_flush_offset_checkpoint_interval_ms: int = key(
        60_000,
        "Accepted for compatibility, and has no effect.",
        kafka="log.flush.offset.checkpoint.interval.ms",
        minimum=1,
    )
    replica_high_watermark_checkpoint_interval_ms: int = key(
        5_000,
        "Interval between checkpoints of the high watermarks.",
        kafka="replica.high.watermark.checkpoint.interval.ms",
        minimum=1,
    )
    producer_id_expiration_ms: int = key(
        86_400_000,
        "Idle time after which an idempotent producer's sequence is forgotten.",
        kafka="producer.id.expiration.ms",
        minimum=1,
    )
    log_open_files_max: int = key(
        16_000,
        "Maximum number of open log files, including those being written. Reduced if the process's file limit is low.",
        minimum=64,
    )
    log_cleaner_enable: bool = key(
        default=True,
        doc="Whether logs with cleanup.policy=compact are compacted.",
        kafka="log.cleaner.enable",
    )
    log_cleaner_dedupe_buffer_size: int = key(
        128 << 20,
        "Memory for the keys of one compaction, about 200 bytes each; a log with more keys is compacted in several rounds. "
        "The cleaner of the internal topics may use another quarter of this.",
        kafka="log.cleaner.dedupe.buffer.size",
        minimum=1 << 20,
    )
    log_cleaner_io_buffer_size: int = key(
        512 << 10,
        "Bytes that the log cleaner reads at once; a larger batch is read whole.",
        kafka="log.cleaner.io.buffer.size",
        minimum=4096,
        maximum=INT_MAX,
    )
    log_cleaner_io_max_bytes_per_second: int = key(
        0,
        "Bytes per second that the log cleaner reads and writes at most, on average; 0 for no limit. "
        "The cleaner of the internal topics has the same limit for itself.",
        kafka="log.cleaner.io.max.bytes.per.second",
        minimum=0,
    )
    log_cleaner_backoff_ms: int = key(
        15_000,
        "Time that the log cleaner sleeps when there is nothing to clean.",
        kafka="log.cleaner.backoff.ms",
        minimum=1,
    )

    # Replication
    replica_lag_time_max_ms: int = key(
        30_000,
        "Time after which a follower that has not caught up leaves the ISR.",
        kafka="replica.lag.time.max.ms",
        minimum=1,
    )
    replica_fetch_max_bytes: int = key(
        1 << 20,
        "Maximum bytes per partition in a response to a follower. A larger batch is sent whole.",
        kafka="replica.fetch.max.bytes",
        minimum=0,
        maximum=INT_MAX,
    )
    replica_fetch_response_max_bytes: int = key(
        10 << 20,
        "Maximum bytes in a response to a follower. A larger batch is sent whole.",
        kafka="replica.fetch.response.max.bytes",
        minimum=0,
        maximum=INT_MAX,
    )
    replica_fetch_wait_max_ms: int = key(
        500,
        "Time that a leader may hold a follower's fetch until there are enough bytes.",
        kafka="replica.fetch.wait.max.ms",
        minimum=0,
        maximum=INT_MAX,
    )
    replica_fetch_min_bytes: int = key(
        1,
        "Accepted but ignored. A follower's fetch never waits for more bytes, because that would delay producers.",
        kafka="replica.fetch.min.bytes",
        minimum=0,
        maximum=INT_MAX,
    )
    replica_fetch_backoff_ms: int = key(
        1_000,
        "Time until a follower tries again after it failed to fetch a partition.",
        kafka="replica.fetch.backoff.ms",
        minimum=0,
        maximum=INT_MAX,
    )
    replica_compression: bool = key(
        default=False,
        doc="Compress replication between brokers in different racks. Do not enable it for tenants who distrust "
        "each other, because compressed sizes can reveal records.",
    )
    replica_selector_class: str | None = key(
        None,
        "Replica that consumers read from (KIP-392): the leader if unset, or one in their own rack with "
        "`org.apache.kafka.common.replica.RackAwareReplicaSelector`.",
        kafka="replica.selector.class",
    )

    # Limits. Reaching one causes backpressure or a clear error, never unbounded growth.
    socket_request_max_bytes: int = key(
        100 << 20,
        "Largest request; a larger one closes its connection.",
        kafka="socket.request.max.bytes",
        minimum=1024,
        maximum=MAX_FRAME_BYTES_CEILING,
    )
    queued_max_request_bytes: int = key(
        256 << 20,
        "Memory for incoming requests. When it is exhausted, the broker stops reading from connections.",
        kafka="queued.max.request.bytes",
        minimum=1 << 20,
    )
    socket_backlog_max_bytes: int = key(
        8 << 20,
        "Unsent response bytes per connection above which the broker stops reading from it.",
        minimum=1 << 16,
    )
    max_connections: int = key(
        10_000,
        "Maximum number of client connections. Reduced if the process's file limit is low.",
        kafka="max.connections",
        minimum=1,
        maximum=INT_MAX,
    )
    max_connections_per_ip: int = key(
        5_000,
        "Maximum number of client connections from one IP address.",
        kafka="max.connections.per.ip",
        minimum=1,
        maximum=INT_MAX,
    )
    max_connections_before_login: int = key(
        1_000,
        "Maximum number of connections that have not finished authentication or their TLS handshake, counted separately "
        "for clients and brokers. At the limit, new connections wait or replace a stalled one.",
        minimum=4,
        maximum=INT_MAX,
    )
    max_connection_creation_rate: int = key(
        1_000,
        "Maximum number of new client connections per second. Further connections wait.",
        kafka="max.connection.creation.rate",
        minimum=1,
        maximum=INT_MAX,
    )
    max_requests_in_flight_per_connection: int = key(
        1_000, "In-flight requests per connection above which the broker stops reading from it.", minimum=1
    )
    connections_max_idle_ms: int = key(
        600_000, "Idle time after which a connection is closed.", kafka="connections.max.idle.ms", minimum=1
    )
    partial_request_timeout_ms: int = key(
        30_000, "Time that a request may take to arrive once its first byte is here.", minimum=1
    )
    tls_handshake_timeout_ms: int = key(10_000, "Time that a TLS handshake may take.", minimum=1)
    fetch_max_bytes: int = key(
        55 << 20,
        "Maximum size of a fetch response in bytes.",
        kafka="fetch.max.bytes",
        minimum=1024,
        maximum=INT_MAX,
    )
    fetch_parked_max: int = key(
        20_000, "Maximum number of fetches that wait for data. Further fetches get an empty response."
    )
    max_incremental_fetch_session_cache_slots: int = key(
        1_000,
        "Maximum number of cached fetch sessions (KIP-227). Further clients fetch without a session.",
        kafka="max.incremental.fetch.session.cache.slots",
        minimum=0,
    )
    request_timeout_max_ms: int = key(
        600_000, "Maximum time that a request may wait, regardless of its own timeout.", minimum=1
    )

    # Groups
    group_min_session_timeout_ms: int = key(
        6_000,
        "Shortest session timeout of a group's member.",
        kafka="group.min.session.timeout.ms",
        minimum=1,
        maximum=INT_MAX,
    )
    group_max_session_timeout_ms: int = key(
        1_800_000,
        "Longest session timeout of a group's member.",
        kafka="group.max.session.timeout.ms",
        minimum=1,
        maximum=INT_MAX,
    )
    group_initial_rebalance_delay_ms: int = key(
        3_000,
        "Time that an empty group waits for more members before its first rebalance.",
        kafka="group.initial.rebalance.delay.ms",
        minimum=0,
        maximum=INT_MAX,
    )
    group_max_size: int = key(
        INT_MAX,
        "Maximum number of members in a classic group.",
        kafka="group.max.size",
        minimum=1,
        maximum=INT_MAX,
    )
    group_consumer_session_timeout_ms: int = key(
        45_000,
        "Session timeout with `group.protocol=consumer`, unless the group sets `consumer.session.timeout.ms`.",
        kafka="group.consumer.session.timeout.ms",
        minimum=1,
        maximum=INT_MAX,
    )
    group_consumer_heartbeat_interval_ms: int = key(
        5_000,
        "Heartbeat interval with `group.protocol=consumer`, unless the group sets `consumer.heartbeat.interval.ms`.",
        kafka="group.consumer.heartbeat.interval.ms",
        minimum=1,
        maximum=INT_MAX,
    )
    group_consumer_max_size: int = key(
        INT_MAX,
        "Maximum number of members in a group with `group.protocol=consumer`.",
        kafka="group.consumer.max.size",
        minimum=1,
        maximum=INT_MAX,
    )
    group_consumer_migration_policy: str = key(
        "bidirectional",
        "Directions in which a group with members may change between the classic and the consumer protocol. With "
        "`disabled`, a classic member cannot join a consumer group.",
        kafka="group.consumer.migration.policy",
        choices=("bidirectional", "upgrade", "downgrade", "disabled"),
    )
    group_share_session_timeout_ms: int = key(
        45_000,
        "Session timeout in a share group, unless the group sets `share.session.timeout.ms`.",
        kafka="group.share.session.timeout.ms",
        minimum=1,
        maximum=INT_MAX,
    )
    group_share_heartbeat_interval_ms: int = key(
        5_000,
        "Heartbeat interval in a share group, unless the group sets `share.heartbeat.interval.ms`.",
        kafka="group.share.heartbeat.interval.ms",
        minimum=1,
        maximum=INT_MAX,
    )
    group_share_max_size: int = key(
        200,
        "Maximum number of members in a share group.",
        kafka="group.share.max.size",
        minimum=1,
        maximum=1_000,
    )
    group_share_record_lock_duration_ms: int = key(
        30_000,
        "Time that a member of a share group has to acknowledge a record, unless the group sets "
        "`share.record.lock.duration.ms`.",
        kafka="group.share.record.lock.duration.ms",
        minimum=1,
        maximum=3_600_000,
    )
    group_share_min_record_lock_duration_ms: int = key(
        15_000,
        "Lowest `share.record.lock.duration.ms` that a share group may set.",
        kafka="group.share.min.record.lock.duration.ms",
        minimum=1,
        maximum=30_000,
    )
    group_share_max_record_lock_duration_ms: int = key(
        60_000,
        "Highest `share.record.lock.duration.ms` that a share group may set.",
        kafka="group.share.max.record.lock.duration.ms",
        minimum=30_000,
        maximum=3_600_000,
    )
    group_share_delivery_count_limit: int = key(
        5,
        "Number of deliveries to a share group after which an unacknowledged record is archived, unless the "
        "group sets `share.delivery.count.limit`.",
        kafka="group.share.delivery.count.limit",
        minimum=2,
        maximum=10,
    )
    group_share_partition_max_record_locks: int = key(
        2_000,
        "Maximum number of records that a share group may have in flight in one partition, unless the group "
        "sets `share.partition.max.record.locks`.",
        kafka="group.share.partition.max.record.locks",
        minimum=100,
        maximum=10_000,
    )
    group_share_max_share_sessions: int = key(
        2_000,
        "Maximum number of share sessions on this broker. Each member has one on every broker that it fetches from.",
        kafka="group.share.max.share.sessions",
        minimum=1,
        maximum=INT_MAX,
    )
    offset_metadata_max_bytes: int = key(
        4_096,
        "Longest metadata of a committed offset, in characters.",
        kafka="offset.metadata.max.bytes",
        minimum=0,
        maximum=INT_MAX,
    )
    offsets_retention_minutes: int | None = key(
        None,
        "Time that offsets are kept after their group became empty. If it is unset, they are kept for seven days, and "
        "then for as long as their partition still has the record.",
        kafka="offsets.retention.minutes",
        minimum=1,
        maximum=INT_MAX,
    )
    offsets_retention_check_interval_ms: int = key(
        600_000,
        "Interval between checks for expired offsets.",
        kafka="offsets.retention.check.interval.ms",
        minimum=1,
        maximum=INT_MAX,
    )
    offsets_commit_timeout_ms: int = key(
        5_000,
        "Time that the commit of an offset or of a group's state may take.",
        kafka="offsets.commit.timeout.ms",
        minimum=1,
        maximum=INT_MAX,
    )

    # Transactions
    transaction_max_timeout_ms: int = key(
        900_000,
        "Maximum transaction timeout that a producer may request.",
        kafka="transaction.max.timeout.ms",
        minimum=1,
        maximum=INT_MAX,
    )
    transactional_id_expiration_ms: int = key(
        604_800_000,
        "Time after which an unused transactional id expires.",
        kafka="transactional.id.expiration.ms",
        minimum=1,
        maximum=INT_MAX,
    )
    transactional_ids_max: int = key(
        MAX_IDS,
        "Maximum number of transactional ids that a broker coordinates. Each needs about 1 KiB of memory.",
        minimum=1,
        maximum=INT_MAX,
    )
    transactional_id_early_expiration_ms: int = key(
        86_400_000,
        "Idle time after which a broker at that maximum may expire the id of an old Flink checkpoint.",
        minimum=1,
        maximum=INT_MAX,
    )

    # Cluster membership
    lease_duration_ms: int = key(
        10_000, "Time without a Lease renewal after which the broker is considered dead.", minimum=100
    )
    lease_renew_ms: int = key(3_000, "Interval between Lease renewals.", minimum=10)
    shutdown_timeout_ms: int = key(
        30_000,
        "Time that a stopping broker waits for its leaderships to move before it stops anyway.",
        minimum=0,
    )
    core_dumps: bool = key(
        default=False,
        doc="Whether a crash may leave a core dump, which holds records, tokens and keys.",
    )
    log_level: str = key(
        "INFO", "Minimum severity of logged messages.", choices=("DEBUG", "INFO", "WARNING", "ERROR")
    )

    def __post_init__(self) -> None:
        """Validate required keys and the constraints between keys."""
        problems = [f"{name}: needed, and not set" for name in _REQUIRED if getattr(self, name) in ("", -1)]
        problems += self._store_problems()
        problems += self._address_problems()
        problems += self._timing_problems()
        problems += self._class_name_problems()
        for user in self._super_users:
            if not user.startswith("User:"):
                problems.append(f"super_users: {user!r} is not a principal; write User:{user}")
        for check in (self.net_limits, self._check_listeners, self.check_tiering):
            try:
                check()
            except ValueError as error:
                problems.append(str(error))
        if problems:
            raise ConfigError("\n".join(problems))

    def _address_problems(self) -> list[str]:
        if not self.pod_address:
            return []
        try:
            ip_address(self.pod_address)
        except ValueError:
            return [f"pod_address: {self.pod_address!r} is not an IP address such as 10.0.0.7 or fd00::7"]
        return []

    def _store_problems(self) -> list[str]:
        if not self.store or self.store == "kubernetes":
            return []  # a missing store is reported with the other required keys
        if not self.store.removeprefix("sqlite:").strip():
            return ["store: sqlite: needs a path, as in sqlite:/var/lib/strandline/cluster.db"]
        if not self.store.startswith("sqlite:"):
            return [f"store: {self.store!r} is neither sqlite:PATH nor kubernetes"]
        return []

    def _timing_problems(self) -> list[str]:
        """Return a message for each interval or delay that does not fit into its timeout."""
        problems = []
        if self.lease_renew_ms * 2 > self.lease_duration_ms:
            problems.append(
                f"lease_renew_ms: {self.lease_renew_ms} leaves no time for a retry within lease_duration_ms="
                f"{self.lease_duration_ms}; at most half of it works"
            )
        if self.connection_failed_authentication_delay_ms >= self.connections_max_idle_ms:
            problems.append(
                "connection_failed_authentication_delay_ms: must be below connections_max_idle_ms="
                f"{self.connections_max_idle_ms}"
            )
        for kind in ("consumer", "share"):
            interval, timeout = f"group_{kind}_heartbeat_interval_ms", f"group_{kind}_session_timeout_ms"
            if getattr(self, interval) >= getattr(self, timeout):
                problems.append(f"{interval}: must be below {timeout}={getattr(self, timeout)}")
        if self.replica_fetch_wait_max_ms > self.replica_lag_time_max_ms:
            problems.append(
                f"replica_fetch_wait_max_ms: must not be above replica_lag_time_max_ms={self.replica_lag_time_max_ms}, "
                "or followers would leave the ISR while they wait"
            )
        return problems

    def _class_name_problems(self) -> list[str]:
        """Return a message for each of Kafka's class names that has no counterpart here."""
        problems = []
        if self.replica_selector_class not in (None, LEADER_SELECTOR, RACK_AWARE_REPLICA_SELECTOR):
            problems.append(
                f"replica_selector_class: {self.replica_selector_class!r} is neither {LEADER_SELECTOR} nor "
                f"{RACK_AWARE_REPLICA_SELECTOR}"
            )
        if self.authorizer_class_name not in (None, STANDARD_AUTHORIZER):
            problems.append(
                f"authorizer_class_name: {self.authorizer_class_name!r} is not {STANDARD_AUTHORIZER}, the only authorizer"
            )
        return problems

    @property
    def _super_users(self) -> list[str]:
        users = (user.strip() for user in _BETWEEN_USERS.split(self.super_users or ""))
        return [user for user in users if user]

    @property
    def authorization(self) -> Authorization | None:
        """The authorization settings, or None if no authorizer is configured."""
        if self.authorizer_class_name is None:
            return None
        return Authorization(frozenset(self._super_users), self.allow_everyone_if_no_acl_found)

    def _check_listeners(self) -> None:
        for name in ("sasl_oauthbearer_jwks_endpoint_url", "sasl_oauthbearer_ca_file"):
            if getattr(self, name) and not self.sasl_oauthbearer_expected_issuer:
                raise ValueError(f"sasl_oauthbearer_expected_issuer: needed with {name}")
        for listener in self.resolve_listeners():
            if OAUTHBEARER in listener.sasl_mechanisms and not self.sasl_oauthbearer_expected_audience:
                raise ValueError(
                    f"sasl_oauthbearer_expected_audience: needed for OAUTHBEARER on listener {listener.name}; without it, "
                    "tokens for others would be accepted"
                )
            if listener.internal and not self.inter_broker_token_file:
                raise ValueError(
                    f"inter_broker_token_file: needed for listener {listener.name} between brokers; "
                    "`openssl rand -hex 32` generates a token, which all brokers must share"
                )

    def resolve_listeners(self) -> tuple[ResolvedListener, ...]:
        """Return the listeners with protocols, certificates and advertised addresses."""
        settings = ListenerSettings(
            listeners=self.listeners,
            advertised_listeners=self.advertised_listeners,
            protocol_map=self.listener_security_protocol_map,
            inter_broker_listener_name=self.inter_broker_listener_name,
            certificate_files=self.ssl_certificate_file,
            key_files=self.ssl_key_file,
            client_ca_files=self.ssl_client_ca_file,
            client_auth=self.ssl_client_auth,
            sasl_mechanisms=self.sasl_enabled_mechanisms,
        )
        return resolve(settings, socket.gethostname())

    def kafka_configs(self) -> dict[str, tuple[str | None, str, str, str | None]]:
        """Return {name: (value, Kafka type, documentation, default)} for DescribeConfigs.

        Keys that Kafka does not have are shown as `strandline.<key>`.
        """
        configs = {}
        for entry in fields(self):
            spec = spec_of(entry.metadata)
            type_name = _kafka_type(_TYPES[entry.type], spec)
            name = spec.kafka or f"strandline.{entry.name.replace('_', '.')}"
            configs[name] = (_text(getattr(self, entry.name)), type_name, spec.doc, _text(entry.default))
        return configs

    @property
    def share_lock_range_ms(self) -> tuple[int, int]:
        """Lowest and highest lock duration that a share group may set."""
        return self.group_share_min_record_lock_duration_ms, self.group_share_max_record_lock_duration_ms

    def group_config(self) -> GroupConfig:
        """Return the settings of the group coordinator."""
        return GroupConfig(
            min_session_timeout_ms=self.group_min_session_timeout_ms,
            max_session_timeout_ms=self.group_max_session_timeout_ms,
            initial_rebalance_delay_ms=self.group_initial_rebalance_delay_ms,
            max_size=self.group_max_size,
            consumer_session_timeout_ms=self.group_consumer_session_timeout_ms,
            consumer_heartbeat_interval_ms=self.group_consumer_heartbeat_interval_ms,
            consumer_max_size=self.group_consumer_max_size,
            consumer_migration_policy=self.group_consumer_migration_policy,
            share_session_timeout_ms=self.group_share_session_timeout_ms,
            share_heartbeat_interval_ms=self.group_share_heartbeat_interval_ms,
            share_max_size=self.group_share_max_size,
            offset_metadata_max_bytes=self.offset_metadata_max_bytes,
            offsets_retention_minutes=self.offsets_retention_minutes,
            offsets_retention_check_interval_ms=self.offsets_retention_check_interval_ms,
        )

    def transaction_config(self) -> TransactionConfig:
        """Return the settings of the transaction coordinator."""
        return TransactionConfig(
            max_timeout_ms=self.transaction_max_timeout_ms,
            id_expiration_ms=self.transactional_id_expiration_ms,
            max_ids=self.transactional_ids_max,
            early_expiration_ms=self.transactional_id_early_expiration_ms,
        )

    def net_limits(self) -> Limits:
        """Return the limits of the network layer."""
        return Limits(
            max_frame_bytes=self.socket_request_max_bytes,
            max_connections=self.max_connections,
            max_connections_per_address=self.max_connections_per_ip,
            max_connections_before_login=self.max_connections_before_login,
            max_connection_creation_rate=self.max_connection_creation_rate,
            max_in_flight_requests=self.max_requests_in_flight_per_connection,
            request_memory_bytes=self.queued_max_request_bytes,
            output_backlog_bytes=self.socket_backlog_max_bytes,
            idle_timeout_ms=self.connections_max_idle_ms,
            frame_timeout_ms=self.partial_request_timeout_ms,
            tls_handshake_timeout_ms=self.tls_handshake_timeout_ms,
        )


def _kafka_type(kind: type, spec: KeySpec) -> str:
    """Return the name of a key's type in DescribeConfigs."""
    if kind is bool:
        return "BOOLEAN"
    if kind is str:
        return "STRING"
    if spec.maximum is None or spec.maximum > INT_MAX:
        return "LONG"
    return "INT"


def _text(value: object) -> str | None:
    """Return a value as Kafka writes it, or None if it is unset."""
    if value is None:
        return None
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value)


def convert(name: str, kind: type, spec: KeySpec, raw: object) -> int | bool | str | None:
    """Convert `raw` (text, or a YAML scalar or list) to the key's type. Raises ValueError with a user-facing message."""
    if isinstance(raw, Sequence) and not isinstance(raw, str):
        raw = ",".join(str(item) for item in raw)
    if isinstance(raw, dict):
        raise ValueError(f"{name}: expected one value, not a mapping")
    text = (_text(raw) or "").strip()
    may_be_empty = kind is str and not spec.choices
    if not text and not may_be_empty:
        raise ValueError(f"{name}: is empty; give it a value, or leave it out")
    if kind is bool:
        if text.lower() not in ("true", "false"):
            raise ValueError(f"{name}: {text!r} is neither true nor false")
        return text.lower() == "true"
    if kind is int:
        return _integer(name, spec, text)
    if spec.choices:
        for choice in spec.choices:
            if text.lower() == choice.lower():
                return choice
        raise ValueError(f"{name}: {text!r} is not one of {', '.join(spec.choices)}")
    if spec.check is not None:
        try:
            spec.check(text)
        except ValueError as error:
            raise ValueError(f"{name}: {error}") from None
    return text


def _integer(name: str, spec: KeySpec, text: str) -> int:
    try:
        value = parse_whole_number(text, Unit.of(name))
    except ValueError as advice:
        raise ValueError(f"{name}: {text!r} is not a whole number; {advice}") from None
    if spec.minimum is not None and value < spec.minimum:
        raise ValueError(f"{name}: {value} is below {spec.minimum}")
    maximum = LONG_MAX if spec.maximum is None else spec.maximum
    if value > maximum:
        raise ValueError(f"{name}: {value} is above {maximum}")
    return value


def _key_spellings() -> dict[str, str]:
    """Map every accepted spelling to its field name."""
    known = {entry.name: entry.name for entry in fields(BrokerConfig)}
    for entry in fields(BrokerConfig):
        kafka = spec_of(entry.metadata).kafka
        if kafka is not None:
            known[kafka.replace(".", "_")] = entry.name
    known["log_dir"] = "data_dir"
    return known


KNOWN_KEYS: Mapping[str, str] = _key_spellings()
"""Every accepted spelling, with underscores, of every key."""
_FIELDS = {entry.name: entry for entry in fields(BrokerConfig)}


class ConfigError(ValueError):
    """The configuration is invalid. The message lists every problem that was found."""


def load(
    file: str | Path | None = None,
    assignments: Sequence[str] = (),
    environment: Mapping[str, str] | None = None,
) -> BrokerConfig:
    """Read a configuration: `assignments` (`key=value`) win over the environment, and that over the file.

    Raises ConfigError with one line per problem; OSError when the file cannot be read.
    """
    problems: list[str] = []
    values: dict[str, object] = {}
    # A later source overrides an earlier one.
    sources = [
        (str(file), from_file(file) if file is not None else {}),
        ("environment", from_environment(os.environ if environment is None else environment)),
        ("--set", from_assignments(assignments)),
    ]
    for source, given in sources:
        for spelling, raw in given.items():
            try:
                values |= parse_setting(spelling, raw)
            except ValueError as error:
                problems.append(f"{source}: {error}")
    if problems:
        raise ConfigError("\n".join(problems))
    return BrokerConfig(**values)  # type: ignore[arg-type]  # converted to each field's type above


def parse_setting(spelling: str, raw: object) -> dict[str, object]:
    """Return {field name: value} for one setting. Raises ValueError with a user-facing message."""
    name = _field_name(spelling)
    entry = _FIELDS[name]
    value = convert(name, _TYPES[entry.type], spec_of(entry.metadata), raw)
    if value == "" and entry.default is None:
        return {name: None}  # an empty value unsets an optional key
    return {name: value}


def from_file(path: str | Path) -> dict[str, object]:
    """Return the keys of a YAML file. Raises ConfigError, OSError."""
    # Imported lazily, so that a broker without a file does not load the parser.
    from strandline_cluster.validation.yaml_text import TextError, decode, load_documents, written_values

    try:
        text = decode(Path(path).read_bytes())
        documents = [document for document in load_documents(text) if document is not None]
    except TextError as error:
        raise ConfigError(f"{path}: {error}") from None
    if len(documents) > 1:
        raise ConfigError(f"{path}: holds more than one document; put all keys into one")
    if documents and not isinstance(documents[0], dict):
        raise ConfigError(f"{path}: expected `key: value` lines")
    values = {str(name): value for name, value in documents[0].items()} if documents else {}
    for name, written in written_values(text).items():
        if _is_changed_by_yaml(name, written, values.get(name)):
            logger.warning(
                "%s: YAML reads `%s: %s` as %s; put the value in quotes to use it as written",
                path,
                name,
                written,
                _text(values[name]),
            )
    return values


def _is_changed_by_yaml(spelling: str, written: object, value: object) -> bool:
    """Return whether YAML's reading of an unquoted value gives another setting than the text that the user wrote.

    `written` is the text in the file, and `value` is the number or boolean that YAML made of it. If either is invalid for
    the key, the result is False, because there are no two settings to compare.
    """
    if not isinstance(value, int | float):
        return False
    try:
        return parse_setting(spelling, written) != parse_setting(spelling, value)
    except ValueError:
        return False


def from_environment(environment: Mapping[str, str]) -> dict[str, object]:
    """Return the settings in the environment. Client options and Kubernetes' variables for Services are left out."""
    values: dict[str, object] = {}
    if _POD_ADDRESS_VARIABLE in environment:
        values["pod_address"] = environment[_POD_ADDRESS_VARIABLE]
    for variable, text in sorted(environment.items()):
        if not variable.startswith(ENVIRONMENT_PREFIX):
            continue
        if variable.removeprefix(ENVIRONMENT_PREFIX) in _CLIENT_OPTIONS:
            continue
        if _SERVICE_VARIABLE.fullmatch(variable) or _SERVICE_ADDRESS.fullmatch(text):
            continue
        values[variable] = text
    return values


def from_assignments(assignments: Sequence[str]) -> dict[str, object]:
    """Parse `key=value` assignments. Raises ConfigError."""
    values: dict[str, object] = {}
    for assignment in assignments:
        name, equals, text = assignment.partition("=")
        if not equals or not name.strip():
            raise ConfigError(f"--set: {assignment!r} is not key=value")
        values[name] = text
    return values


def _field_name(spelling: str) -> str:
    """Return the field that a key's spelling names. Raises ValueError with a user-facing message."""
    normalized = spelling.strip().removeprefix(ENVIRONMENT_PREFIX).lower().replace(".", "_").replace("-", "_")
    name = KNOWN_KEYS.get(normalized)
    if name is not None:
        return name
    topic_key = _TOPIC_KEYS.get(normalized)
    if topic_key is not None:
        or_topic = ", or on a Topic" if topic_key in TOPIC_CONFIGS else ""
        raise ValueError(
            f"{spelling} is not a broker's setting here: set {topic_key} in the Cluster's spec.config{or_topic}"
        )
    raise ValueError(f"unknown key {spelling}{suggest(normalized, (*KNOWN_KEYS, *_TOPIC_KEYS.values()))}")
