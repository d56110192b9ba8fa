"""One Java program gets the same dead letters from Apache Kafka and from Strandline.

The message's text differs, and Strandline adds its own headers and those of the job.
"""

import re

import pytest
from tests.foreign.cluster import run, show
from tests.foreign.secured_kafka import SmallKafka
from tests.real.dev_cluster import DevCluster
from tests.real.kafka.java_programs import program_command

pytestmark = pytest.mark.foreign


def results(command, server):
    output = re.sub(r"(__dlq\.errors\.message=)[^\t\n]+", r"\1...", run([*command, server]).decode())
    output = re.sub(r"\t(__dlq\.strandline\.[\w.]+|trace)=[^\t\n]*", "", output)
    return sorted(line for line in output.splitlines() if line.startswith(("letter ", "default ")))


def test_the_letters_are_those_of_kafka(tmp_path_factory):
    command = program_command("DeadLetters")
    config = {"offsets.topic.num.partitions": "1", "share.coordinator.state.topic.num.partitions": "1"}
    kafka = SmallKafka(tmp_path_factory.mktemp("kafka"), config=config)
    try:
        kafka.prepare()
        kafka.start()
        expected = results(command, kafka.bootstrap)
    finally:
        kafka.discard()
    with DevCluster(tmp_path_factory.mktemp("strandline")) as cluster:
        assert results(command, cluster.bootstrap) == expected
    letter_count = sum(line.startswith("letter ") for line in expected)
    assert letter_count == 30
    show(f"Kafka {kafka.version} and Strandline wrote the same {letter_count} letters")
