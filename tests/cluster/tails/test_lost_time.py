"""A small form of `python -m tests.simulation.lost_time`."""

from tests.simulation.lost_time import LIMITS_S, Plan, losses_through_broker


async def test_a_disaster_loses_seconds_and_no_half_transaction(tmp_path):
    losses = await losses_through_broker(
        tmp_path, Plan(partitions=6, kills=5, outage_s=70, point_interval_s=60)
    )
    assert {loss.phase for loss in losses} == set(LIMITS_S)
    assert [loss for loss in losses if loss.seconds > LIMITS_S[loss.phase]] == []
