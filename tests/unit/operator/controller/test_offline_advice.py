"""`PartitionsOffline` advises waiting for a broker only if that can help."""

from strandline_operator.controller.status.partition_counts import Counts, partition_problems


def test_a_returning_broker_does_not_help_partitions_whose_replicas_lost_records():
    counts = Counts(1, offline=["a-0"], replaced=["a-0"])
    assert "come back" not in partition_problems(counts)[0].message
    counts.add(Counts(1, offline=["b-0"], awaiting_broker=1))
    assert "a-0, b-0; some come back when" in partition_problems(counts)[0].message
