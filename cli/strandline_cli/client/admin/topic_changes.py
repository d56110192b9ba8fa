"""Creates, changes and deletes topics through librdkafka. Each change returns a future for each topic's name."""

from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any

from strandline_cli.client.config_options import incremental_changes
from strandline_cli.client.connection import TIMEOUT_S
from strandline_cli.client.lookups import no_topic, permitted_topics
from strandline_cli.client.results import is_error, result_of
from strandline_cli.topic_losses import TopicChange

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient, ConfigEntry  # type: ignore[attr-defined]

Futures = Mapping[str, Future[Any]]
# In CreateTopics, this count selects the cluster's default.
_CLUSTER_DEFAULT = -1


def create_topics(
    admin: AdminClient,
    names: Sequence[str],
    partitions: int | None,
    replicas: int | None,
    config: dict[str, str],
) -> Futures:
    """Create topics. A count of None selects the cluster's default."""
    from confluent_kafka.admin import NewTopic  # type: ignore[attr-defined]

    new_topics = [
        NewTopic(
            name,
            num_partitions=partitions or _CLUSTER_DEFAULT,
            replication_factor=replicas or _CLUSTER_DEFAULT,
            config=config,
        )
        for name in names
    ]
    return admin.create_topics(new_topics, request_timeout=TIMEOUT_S)


def delete_topics(admin: AdminClient, names: Sequence[str]) -> Futures:
    """Delete topics."""
    return admin.delete_topics(list(names), request_timeout=TIMEOUT_S)


def add_partitions(admin: AdminClient, names: Sequence[str], total: int, *, validate_only: bool) -> Futures:
    """Raise the number of each topic's partitions to `total`."""
    from confluent_kafka.admin import NewPartitions  # type: ignore[attr-defined]

    new_partitions = [NewPartitions(name, total) for name in names]
    return admin.create_partitions(new_partitions, request_timeout=TIMEOUT_S, validate_only=validate_only)


def configure(
    admin: AdminClient,
    names: Sequence[str],
    settings: Mapping[str, str | None],
    *,
    validate_only: bool,
    kind: str = "topic",
) -> Futures:
    """Change some settings of topics, or of groups if `kind` is "group". None removes a setting."""
    from confluent_kafka.admin import ConfigResource  # type: ignore[attr-defined]

    changes = incremental_changes(settings)
    resources = [ConfigResource(kind, name, incremental_configs=changes) for name in names]
    futures = admin.incremental_alter_configs(
        resources, request_timeout=TIMEOUT_S, validate_only=validate_only
    )
    return {resource.name: future for resource, future in futures.items()}


def check_configurable(admin: AdminClient, name: str) -> None:
    """Raise ClickException if the topic does not exist.

    `find_topic` would need the permission Describe, which a user with AlterConfigs may lack. AlterConfigs does include
    DescribeConfigs, so this function requests the topic's settings instead.
    """
    from confluent_kafka import KafkaError
    from confluent_kafka.admin import ConfigResource  # type: ignore[attr-defined]

    resource = ConfigResource(ConfigResource.Type.TOPIC, name)
    future = admin.describe_configs([resource], request_timeout=TIMEOUT_S)[resource]
    if is_error(future, KafkaError.UNKNOWN_TOPIC_OR_PART):
        raise no_topic(admin, name)


def read_change(
    admin: AdminClient, name: str, new_settings: Mapping[str, str | None], *, adds_partitions: bool
) -> TopicChange:
    """Return a topic's settings before and after a change, from which the caller predicts the loss of records.

    A value of None in `new_settings` removes the topic's own value, so that the inherited value applies afterwards.
    """
    from confluent_kafka.admin import ConfigResource  # type: ignore[attr-defined]

    from strandline_cluster.settings.topic_config import usable

    # A user who only adds partitions may lack the permission DescribeConfigs. The command must still work, so it
    # continues without the settings. A user who may change settings may always read them.
    if not new_settings and not permitted_topics(admin, [name], "DESCRIBE_CONFIGS"):
        return TopicChange(name, {}, {}, adds_partitions)
    resource = ConfigResource(ConfigResource.Type.TOPIC, name)
    entries = result_of(admin.describe_configs([resource], request_timeout=TIMEOUT_S)[resource])
    before = {key: entry.value for key, entry in entries.items() if entry.value is not None}
    after = {key: value for key, value in {**before, **new_settings}.items() if value is not None}
    for key in entries.keys() - after.keys():
        if inherited := _inherited_value(entries[key]):
            after[key] = inherited
    return TopicChange(name, usable(before, tiering=True), usable(after, tiering=True), adds_partitions)


def _inherited_value(setting: ConfigEntry) -> str | None:
    """Return the value that applies if the topic does not set its own, or None if there is none.

    Kafka reports a setting with its *synonyms*: the values from the topic, the broker and the defaults, in order of
    precedence. The first one that does not come from the topic is the inherited value.
    """
    from confluent_kafka.admin import ConfigSource  # type: ignore[attr-defined]

    # librdkafka reports the source as a number, although its type hints name the enum.
    own_source: object = ConfigSource.DYNAMIC_TOPIC_CONFIG.value
    for synonym in setting.synonyms.values():
        if synonym.source != own_source and synonym.value:
            return str(synonym.value)
    return None
