"""`produce` waits for the brokers that an auto-created topic needs, for example after a scale-up."""

from types import SimpleNamespace

import click
import pytest
from confluent_kafka import KafkaError

from strandline_cli.commands.produce import _check_topic


class Producer:
    """Reports too few brokers until it has been polled for `starting_s`."""

    def __init__(self, starting_s):
        self.starting_s = starting_s

    def poll(self, timeout_s):
        self.starting_s -= timeout_s

    def list_topics(self, topic, timeout):
        error = KafkaError(KafkaError.INVALID_REPLICATION_FACTOR) if self.starting_s > 0 else None
        return SimpleNamespace(topics={topic: SimpleNamespace(error=error)})


def test_it_waits_for_starting_brokers_and_says_so_once(capsys):
    _check_topic(Producer(starting_s=10), "new")
    assert capsys.readouterr().err == "waiting for enough brokers to create topic new\n"


def test_it_names_the_cause_if_the_brokers_do_not_start():
    with pytest.raises(click.ClickException, match="fewer brokers are running"):
        _check_topic(Producer(starting_s=3600), "new")
