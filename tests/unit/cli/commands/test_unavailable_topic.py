"""Commands do not mistake an unavailable topic for a new one, and still work on the other topics."""

from concurrent.futures import Future
from types import SimpleNamespace

import click
import pytest
from confluent_kafka import KafkaError, KafkaException

from strandline_cli.client.lookups import lookup_topic, permitted_topics
from strandline_cli.commands.group_reset import _reject_lost_partitions


class Admin:
    def describe_topics(self, topics, **_options):
        futures = {"healthy": Future(), "lost": Future()}
        futures["healthy"].set_result(SimpleNamespace(authorized_operations=None))
        futures["lost"].set_exception(KafkaException(KafkaError(KafkaError.LEADER_NOT_AVAILABLE)))
        return {name: futures[name] for name in topics.topic_names}


def test_produce_reports_an_unavailable_topic():
    with pytest.raises(click.ClickException, match=r"topic lost: Leader not available; .*strandline status"):
        lookup_topic(Admin(), "lost")


def test_a_reset_names_a_lost_partition_and_works_on_the_others():
    rows = {0: SimpleNamespace(replicas=[1]), 1: SimpleNamespace(replicas=[])}
    metadata = SimpleNamespace(topics={"wide": SimpleNamespace(partitions=rows)})
    admin = SimpleNamespace(list_topics=lambda timeout: metadata)
    _reject_lost_partitions(admin, {("wide", 0), ("deleted", 1)})
    with pytest.raises(click.ClickException, match=r"PartitionSet of wide-1; .*PartitionsLost"):
        _reject_lost_partitions(admin, {("wide", 0), ("wide", 1)})


def test_an_unavailable_topic_does_not_hide_the_permissions_on_others():
    assert permitted_topics(Admin(), ["healthy", "lost"], "READ") == {"healthy"}
