"""The clients whose racks are inferred, and the limit on remembered pauses."""

import pytest

from strandline_broker.api import rack_inference
from strandline_broker.api.rack_inference import (
    INFERRED_PAUSE_S,
    ConsumedPartition,
    RackInference,
    follows_redirects,
    stalls_at_followers,
)


@pytest.mark.parametrize(
    ("name", "accepted", "rejected"),
    [
        ("apache-kafka-java", "3.4.0", "3.3.2"),
        ("apache-kafka-java", "4.0.0-SNAPSHOT", "unknown"),
        ("apache-kafka-java", "7.4.0-ccs", "6.2.1-ce"),
        ("librdkafka", "2.10.0", "2.2.0"),
        ("librdkafka", "2.6.1", "2.6.0"),
        ("librdkafka", "2.8", "2.6"),
        ("confluent-kafka-go", "v2.6.1", "v2.5.3"),
        ("confluent-kafka-python", "2.6.1-rdkafka-2.6.1", "2.6.1-rdkafka-2.6.0"),
        ("confluent-kafka-javascript", "1.2.0-librdkafka-2.8.0", "1.2.0"),
    ],
)
def test_only_recent_versions_follow_redirects(name, accepted, rejected):
    assert follows_redirects(name, accepted)
    assert not follows_redirects(name, rejected)


@pytest.mark.parametrize(
    ("name", "version", "stalls"),
    [
        ("librdkafka", "1.9.2", True),
        ("librdkafka", "2.6.0", True),
        ("librdkafka", "2.6.1", False),
        ("librdkafka", "unknown", False),
        ("confluent-kafka-javascript", "0.2.0-librdkafka-2.5.3", True),
        ("confluent-kafka-javascript", "1.2.0-librdkafka-2.8.0", False),
        ("apache-kafka-java", "2.4.0", False),
        ("kafka-python", "2.0.2", False),
    ],
)
def test_only_old_librdkafka_stalls_at_followers(name, version, stalls):
    assert stalls_at_followers(name, version) == stalls


def test_a_full_table_admits_redirects_only_as_pauses_end(monkeypatch):
    monkeypatch.setattr(rack_inference, "MAX_PAUSES", 2)
    inference = RackInference()
    first, second, third = (ConsumedPartition(1, bytes(16), index) for index in range(3))
    assert inference.admit_redirect(first, 0)
    assert inference.admit_redirect(second, 1)
    assert not inference.admit_redirect(third, 2)
    assert not inference.admit_redirect(second, INFERRED_PAUSE_S)
    assert inference.admit_redirect(third, INFERRED_PAUSE_S)
