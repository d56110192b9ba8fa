"""Finds imported records that are older than their topic's retention."""

from __future__ import annotations

import functools
import time
from typing import TYPE_CHECKING

import click

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient


class TopicExpiry:
    """Reads the topic's settings on first use, because most records have no timestamp of their own."""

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
        """The age at which a producer's timestamp expires, or -1 if no such limit is known."""
        from strandline_cli.client.admin import topics

        try:
            topics.wait_for_partitions(self._admin, {self._topic: [0]})
            settings = topics.describe_settings(self._admin, self._topic)
        except click.ClickException:
            return -1  # The record's delivery reports a failure of the cluster.
        values = {setting.name: setting.value for setting in settings or () if setting.value}
        deletes_records = "delete" in values.get("cleanup.policy", "")
        replaces_timestamps = values.get("message.timestamp.type") == "LogAppendTime"
        if not deletes_records or replaces_timestamps:
            return -1
        return int(values.get("retention.ms", -1))
