"""A new Java producer whose first batch exceeds the topic's limit splits it, and loses no record."""

import pytest
from tests.foreign.cluster import run
from tests.real.kafka.java_programs import program_command

pytestmark = pytest.mark.foreign
# They fill one batch of 16 KiB, and the few that remain fit the limit.
RECORDS = 230
# The second batch is in flight only if the producer is faster than the first response.
PRODUCERS = 10


def test_every_record_is_stored_once_and_in_order_after_a_split(cluster):
    topic = cluster.new_topic(config={"max.message.bytes": "5000"})
    run(program_command("FirstBatches", cluster.bootstrap, topic, str(PRODUCERS), str(RECORDS)))
    assert [int(record.value) for record in cluster.read(topic)] == list(range(PRODUCERS * RECORDS))
