"""`PartitionsOffline` advises waiting for a broker only if that can help."""

from strandline_operator.controller.status.partition_counts import Counts, partition_problems


def test_a_returning_broker_does_not_help_partitions_whose_replicas_lost_records():
    counts = Counts(1, offline=["a-0"], replaced=["a-0"])
    assert "come back" not in partition_problems(counts)[0].message
    counts.add(Counts(1, offline=["b-0"], awaiting_broker=1))
    assert "a-0, b-0; some come back when" in partition_problems(counts)[0].message


def test_with_tails_a_restore_is_advised_before_a_loss_is_accepted():
    for counts, last_resort in (
        (Counts(1, offline=["a-0"], replaced=["a-0"]), "unclean.leader.election.enable"),
        (Counts(1, offline=["__consumer_offsets-0"], incidents=["loss-1"]), "strandline.io/accept"),
    ):
        message = partition_problems(counts, has_tails=True)[0].message
        assert message.index("first restore a second cluster") < message.index(last_resort)
        assert "restore" not in partition_problems(counts)[0].message


def test_no_restore_is_advised_while_a_broker_can_return():
    counts = Counts(1, offline=["a-0"], awaiting_broker=1)
    assert "restore" not in partition_problems(counts, has_tails=True)[0].message
