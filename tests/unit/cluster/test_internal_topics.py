import pytest

from strandline_cluster.partitions import internal_topics
from strandline_cluster.settings import cluster_settings
from strandline_cluster.settings.cluster_settings import CLUSTER_SETTINGS
from strandline_cluster.settings.topic_config import InvalidTopicConfig, validate


def test_the_defaults_are_kafkas() -> None:
    made = internal_topics.consumer_offsets({}, brokers=3)
    assert (made.name, made.partitions, made.replication_factor) == ("__consumer_offsets", 50, 3)
    assert made.config == {
        "cleanup.policy": "compact",
        "compression.type": "producer",
        "min.insync.replicas": "2",
        "segment.bytes": "104857600",
    }
    assert validate(made.config) == made.config


@pytest.mark.parametrize(
    ("brokers", "configured", "expected"),
    [(1, None, 1), (5, None, 3), (5, "2", 2), (2, "3", 2), (0, None, 1)],
)
def test_there_are_no_more_replicas_than_brokers(brokers: int, configured: str | None, expected: int) -> None:
    config = {} if configured is None else {"offsets.topic.replication.factor": configured}
    made = internal_topics.consumer_offsets(config, brokers=brokers)
    assert made.replication_factor == expected


@pytest.mark.parametrize(
    ("config", "brokers", "expected"),
    [
        ({}, 1, None),
        ({}, 2, None),
        ({}, 3, "2"),
        ({"offsets.topic.replication.factor": "2"}, 5, None),
        ({"min.insync.replicas": " 1 "}, 3, "1"),
        ({"min.insync.replicas": "3"}, 1, "3"),
    ],
)
def test_commits_are_on_two_replicas_where_there_are_three(
    config: dict[str, str], brokers: int, expected: str | None
) -> None:
    made = internal_topics.consumer_offsets(config, brokers=brokers)
    assert made.config.get("min.insync.replicas") == expected


@pytest.mark.parametrize("text", ["", "none", "0", "-3", "10001", "1.5", "٣"])
def test_invalid_numbers_are_rejected_with_the_setting_name(text: str) -> None:
    with pytest.raises(InvalidTopicConfig, match=r"offsets\.topic\.num\.partitions"):
        cluster_settings.validate({"offsets.topic.num.partitions": text}, tiering=False)


def test_settings_of_internal_topics_are_no_defaults_for_topics() -> None:
    config = {"offsets.topic.num.partitions": "5", "retention.ms": "1"}
    assert cluster_settings.topic_defaults(config) == {"retention.ms": "1"}


def test_other_settings() -> None:
    assert cluster_settings.setting({}, "auto.leader.rebalance.enable") == 1
    assert (
        cluster_settings.setting({"auto.leader.rebalance.enable": " False"}, "auto.leader.rebalance.enable")
        == 0
    )
    most = "reassignment.max.partitions"
    for text in ("yes", "0", ""):
        with pytest.raises(InvalidTopicConfig, match="either true or false"):
            cluster_settings.validate({"auto.leader.rebalance.enable": text}, tiering=False)
        assert cluster_settings.setting_or_default({most: text}, most) == 20
    with pytest.raises(InvalidTopicConfig, match=r"min\.insync\.replicas"):
        internal_topics.consumer_offsets({"min.insync.replicas": "none"}, brokers=3)
    assert all(known.documentation.endswith(".") for known in CLUSTER_SETTINGS.values())


def test_settings_of_a_cluster_are_those_of_topics_and_its_own() -> None:
    given = {
        "retention.ms": "7d",
        "offsets.topic.segment.bytes": "64MiB",
        "auto.leader.rebalance.enable": "FALSE",
    }
    assert cluster_settings.validate(given, tiering=False) == {
        "retention.ms": "604800000",
        "offsets.topic.segment.bytes": "67108864",
        "auto.leader.rebalance.enable": "false",
    }
    with pytest.raises(InvalidTopicConfig, match=r"did you mean reassignment\.max\.partitions\?"):
        cluster_settings.validate({"reassignment.max.partition": "1"}, tiering=False)


def test_share_state_has_its_own_settings_and_never_elects_uncleanly() -> None:
    config = {"share.coordinator.state.topic.min.isr": "3", "unclean.leader.election.enable": "true"}
    made = internal_topics.share_group_state(config, brokers=5)
    assert (made.name, made.partitions, made.replication_factor) == ("__share_group_state", 50, 3)
    assert validate(made.config) == {
        "cleanup.policy": "compact",
        "compression.type": "producer",
        "min.insync.replicas": "3",
        "segment.bytes": "8388608",
        "unclean.leader.election.enable": "false",
    }
