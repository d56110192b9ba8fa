"""Creates the topic of a run, and removes it afterwards.

The name has a random part, and the caller cannot choose an existing topic. A run therefore never writes to, or deletes,
a topic that it has not created.
"""

import secrets
from collections import Counter
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

import click

from strandline_cli.client.admin.deletion_plan import leaders_of
from strandline_cli.client.admin.topic_changes import create_topics, delete_topics
from strandline_cli.client.admin.topics import wait_for_partitions
from strandline_cli.client.lookups import find_topic, lookup_topic
from strandline_cli.client.positions import Partition
from strandline_cli.client.results import NoResponseError, is_error, result_of
from strandline_client.text import warn
from strandline_cluster.settings.perf_topics import RANDOM_BYTES, perf_topic_name

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

_CONFIG: Final = {"cleanup.policy": "delete", "retention.ms": "300000"}
"""With these settings, the volumes are freed even if the run is killed, or the cluster keeps the deleted topic."""
_OPERATIONS: Final = frozenset({"Write", "Read", "Delete"})


def new_topic_name(prefix: str) -> str:
    """Return a name that no other topic has."""
    return perf_topic_name(prefix, secrets.token_bytes(RANDOM_BYTES))


class TemporaryTopic:
    """Call `remove` after `create`, even if `create` has failed."""

    def __init__(self, admin: AdminClient, name: str, partitions: int) -> None:
        self._admin = admin
        self._name = name
        self._partitions = partitions
        self.may_exist = False
        """Whether the cluster may have a topic that this object has created."""
        self._leaders: dict[Partition, int] = {}
        """The leaders at the creation."""

    @property
    def removal_advice(self) -> str:
        """What the user must do if the topic remains."""
        return f"delete it with: strandline topics delete {self._name}"

    @property
    def partitions_per_leader(self) -> int:
        """The most partitions that one broker led at the creation."""
        return max(Counter(self._leaders.values()).values(), default=self._partitions)

    def create(self, replicas: int | None, config: Mapping[str, str]) -> int:
        """Create the topic, check the user's permissions, and return the replication factor. Raises ClickException."""
        admin, name = self._admin, self._name
        self._request_creation(replicas, {**_CONFIG, **config})
        wait_for_partitions(admin, {name: range(self._partitions)})
        description = lookup_topic(admin, name, with_permissions=True) or find_topic(admin, name)
        if description.authorized_operations is not None:
            permitted = {operation.name.capitalize() for operation in description.authorized_operations}
            if missing := " and ".join(sorted(_OPERATIONS - permitted)):
                raise click.ClickException(
                    f"nothing was written, because your user needs the permission {missing} on topic {name}"
                )
        self._leaders = leaders_of(description)
        return len(description.partitions[0].replicas)

    def _request_creation(self, replicas: int | None, config: dict[str, str]) -> None:
        from confluent_kafka import KafkaError

        future = create_topics(self._admin, [self._name], self._partitions, replicas, config)[self._name]
        self.may_exist = True
        try:
            result_of(future)
        except NoResponseError:
            raise  # The request may have taken effect.
        except click.ClickException as error:
            self.may_exist = False
            message = f"topic {self._name} was not created: {error.message}"
            if is_error(future, KafkaError.TOPIC_AUTHORIZATION_FAILED):
                message += "; --prefix sets the start of the name"
            elif "retention" in error.message:
                message += "; --config changes the topic's settings"
            raise click.ClickException(message) from None

    def remove(self) -> None:
        """Delete the records and the topic. A failure is only a warning, so that it hides no result or earlier error."""
        from confluent_kafka import KafkaError

        if not self.may_exist:
            return
        future = delete_topics(self._admin, [self._name])[self._name]
        try:
            if not is_error(future, KafkaError.UNKNOWN_TOPIC_OR_PART):
                result_of(future)
        except click.ClickException as error:
            warn(f"topic {self._name} may remain: {error.message}; {self.removal_advice}")
        else:
            self.may_exist = False
