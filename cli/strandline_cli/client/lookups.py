"""Queries that many commands start with: whether a topic exists, and which permissions the user has.

Some commands can do without a permission. For example, a lag is more exact if the user may read the topic. Simply
trying the operation would make the broker log a denial. Such commands instead request the user's *authorized
operations*, which the broker reports with the description of a topic or of the cluster (KIP-430).
"""

import contextlib
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Any

import click

from strandline_cli.client.connection import TIMEOUT_S
from strandline_cli.client.results import UnknownTopicError, is_error, result_of

if TYPE_CHECKING:
    from concurrent.futures import Future

    from confluent_kafka import Producer
    from confluent_kafka.admin import AdminClient, TopicMetadata  # type: ignore[attr-defined]


_PERMISSION_TIMEOUT_S = 5.0
"""Shorter than the usual timeout, so that a controller that is down does not delay the command for long."""
_REFRESH_TIMEOUT_S = 2.0
"""Short, because a command refreshes the leaders before each of its retries."""


def permitted_topics(admin: AdminClient, names: Collection[str], operation: str) -> set[str]:
    """Return the topics on which the user has an operation such as READ. The broker logs no denial for this check."""
    from confluent_kafka import KafkaError, TopicCollection

    if not names:
        return set()
    futures = admin.describe_topics(
        TopicCollection(list(names)), include_authorized_operations=True, request_timeout=TIMEOUT_S
    )
    permitted = set()
    for name, future in futures.items():
        if is_error(future, KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError.LEADER_NOT_AVAILABLE):
            continue
        allowed = result_of(future).authorized_operations
        # If the broker does not report operations, the caller must try the operation.
        if allowed is None or any(entry.name == operation for entry in allowed):
            permitted.add(name)
    return permitted


def is_permitted_on_cluster(
    admin: AdminClient, operation: str, timeout_s: float = _PERMISSION_TIMEOUT_S
) -> bool:
    """Return whether the broker reports that the user has an operation such as DESCRIBE on the cluster.

    librdkafka sends the request to the controller. If that broker is down, the result is False after a short wait.
    """
    future = admin.describe_cluster(include_authorized_operations=True, request_timeout=timeout_s)
    if future.exception() is not None:
        return False
    return operation in {permitted.name for permitted in future.result().authorized_operations or ()}


def read_brokers(admin: AdminClient) -> Any:
    """Return the cluster's brokers and its controller. Raises ClickException."""
    return result_of(admin.describe_cluster(request_timeout=TIMEOUT_S))


def all_topics(admin: AdminClient) -> Mapping[str, TopicMetadata]:
    """Return the metadata of the topics that the user may describe."""
    return admin.list_topics(timeout=TIMEOUT_S).topics


def refresh_leaders(admin: AdminClient) -> None:
    """Update librdkafka's metadata cache, which otherwise remembers for minutes that a partition has no leader."""
    from confluent_kafka import KafkaException

    # A request for one topic could auto-create it. After a failure, the caller's next request reports the error.
    with contextlib.suppress(KafkaException):
        admin.list_topics(timeout=_REFRESH_TIMEOUT_S)


def lookup_topic(admin: AdminClient, topic: str, *, with_permissions: bool = False) -> Any:
    """Return the TopicDescription, or None for an unknown topic. Raises ClickException."""
    from confluent_kafka import TopicCollection

    future = admin.describe_topics(
        TopicCollection([topic]), include_authorized_operations=with_permissions, request_timeout=TIMEOUT_S
    )[topic]
    return _description_or_none(topic, future)


def _description_or_none(topic: str, future: Future[Any]) -> Any:
    from confluent_kafka import KafkaError

    if is_error(future, KafkaError.UNKNOWN_TOPIC_OR_PART):
        return None
    try:
        return result_of(future)
    except click.ClickException as error:
        raise type(error)(f"topic {topic}: {error.message}") from None


def find_topic(admin: AdminClient, name: str) -> Any:
    """Return the TopicDescription of a topic, without auto-creating the topic. Raises ClickException."""
    return find_topics(admin, [name])[name]


def find_topics(admin: AdminClient, names: Collection[str]) -> dict[str, Any]:
    """Like `find_topic`, for many topics with one request. The error concerns the first name that fails."""
    from confluent_kafka import TopicCollection

    descriptions: dict[str, Any] = dict.fromkeys(names)  # librdkafka rejects a repeated name.
    if not descriptions:
        return {}
    futures = admin.describe_topics(TopicCollection(list(descriptions)), request_timeout=TIMEOUT_S)
    for name in descriptions:
        descriptions[name] = _description_or_none(name, futures[name])
        if descriptions[name] is None:
            raise no_topic(admin, name)
    return descriptions


def no_topic(
    client: AdminClient | Producer, name: str, *, advise_creation: bool = False
) -> UnknownTopicError:
    """Return the error for a topic that does not exist, with a suggestion if another topic has a similar name.

    This requests the list of topics from the cluster. `advise_creation` adds the command that creates the topic.
    """
    # The topic may have been created since the failed request, and must not be suggested in place of itself.
    known = client.list_topics(timeout=TIMEOUT_S).topics.keys() - {name}
    creation = f", or create it: strandline topics create {name}" if advise_creation else ""
    return UnknownTopicError(name, known, creation)
