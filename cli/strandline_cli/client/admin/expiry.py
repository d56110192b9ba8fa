"""Finds imported records that are older than their topic's retention.

`strandline produce` can write records with their original timestamps. Retention measures a record's age by its
timestamp, so the broker may accept an old record and delete it soon afterwards. The command checks such records with
`TopicExpiry`, so that it can reject them.
"""

import functools
import time
from typing import TYPE_CHECKING

import click

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient


class TopicExpiry:
    """Tells whether a timestamp is already older than one topic's retention.

    The topic's settings are requested only on first use, because most records have no timestamp of their own.
    """

    def __init__(self, admin: AdminClient, topic: str) -> None:
        self._admin = admin
        self._topic = topic

    def has_expired(self, timestamp_ms: int) -> bool:
        """Return whether retention is known to apply to a record with this timestamp already."""
        if self.retention_ms < 0:
            return False
        age_ms = time.time_ns() // 1_000_000 - timestamp_ms
        return age_ms > self.retention_ms

    @functools.cached_property
    def retention_ms(self) -> int:
        """The age at which a record with a producer's timestamp expires, or -1 if no such limit is known.

        There is no limit if the topic does not delete by age, or if the broker replaces the producer's timestamps with
        its own.
        """
        from strandline_cli.client.admin import topics

        try:
            topics.wait_for_partitions(self._admin, {self._topic: [0]})
            settings = topics.describe_settings(self._admin, self._topic)
        except click.ClickException:
            # If the cluster has failed, the delivery of the record reports that.
            return -1
        values = {setting.name: setting.value for setting in settings or () if setting.value}
        deletes_records = "delete" in values.get("cleanup.policy", "")
        replaces_timestamps = values.get("message.timestamp.type") == "LogAppendTime"
        if not deletes_records or replaces_timestamps:
            return -1
        return int(values.get("retention.ms", -1))
