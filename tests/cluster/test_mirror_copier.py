"""The copier between two real clusters: records, settings, groups and promotions."""

import asyncio
from dataclasses import replace

from tests.harness.in_process import now, run
from tests.harness.mirrors import SHOP, SPEC, pair

from strandline_broker.errors import ErrorCode
from strandline_cli.mirror import calls
from strandline_cli.mirror.status import Reason, TopicState

ORDERS = "shop.orders"
PROMOTE = replace(SPEC, promote=SHOP)


def test_a_migration_keeps_offsets_transactions_and_groups(tmp_path):
    async def scenario():
        async with pair(tmp_path) as both:
            source, target = both.source, both.target
            await source.create(ORDERS, 2)
            await source.create("other")
            await source.produce(ORDERS, b"a", b"b", b"c")
            await source.delete_records(ORDERS, 1)
            await (await source.begin(ORDERS, b"aborted"))(commit=False)
            end = await source.begin(ORDERS, b"late")
            await source.commit("shop.billing", ORDERS, 2, "state")
            await both.start(PROMOTE)
            status = await both.until(
                lambda status: (
                    status.topics and status.topics[0].blockers[0].reason is Reason.TRANSACTION_OPEN
                )
            )
            assert [(topic.name, topic.state) for topic in status.topics] == [(ORDERS, TopicState.PROMOTING)]
            assert await target.produce(ORDERS, b"early") == ErrorCode.POLICY_VIOLATION
            assert await target.offset(ORDERS, committed=True) == 5

            await end(commit=True)
            last_write = now()
            await source.commit("shop.billing", ORDERS, 7)
            await both.until(lambda status: status.promoted)
            assert 10 <= now() - last_write < 13
            assert await target.read(ORDERS) == await source.read(ORDERS)
            assert await target.offset(ORDERS, calls.EARLIEST) == 1
            assert await target.committed("shop.billing") == {(ORDERS, 0): 7}
            assert await target.committed("cut-over") == {(ORDERS, 0): 7, (ORDERS, 1): 0}
            assert await target.produce(ORDERS, b"new") == ErrorCode.NONE
            assert both.copier.status().all_problems() == []

            await both.kill()
            await source.produce(ORDERS, b"x", b"y")
            await both.start()
            assert f"{ORDERS}-0 offsets 7 to 8" in await both.problem(Reason.SOURCE_STILL_WRITTEN)
            await asyncio.sleep(0)

    run(scenario())
