"""A restore to a point returns to a whole cut, or makes the user choose. Each rule that decides this has a mutant."""

from dataclasses import replace
from uuid import UUID

import pytest
from tests.harness.mutation.source_mutant import mutate
from tests.harness.restore.copied_logs import NEWEST, copied, copy_of, on_loop, planned, report_of
from tests.harness.tiered.bucket_support import OLD, ORDERS, put_topic
from tests.harness.tiered.built_tails import BuiltSource
from tests.virtual.memory_store import MemoryStore

from strandline_backup.restore import target
from strandline_backup.restore.plan import Choice
from strandline_backup.restore.source import StalledError
from strandline_backup.restore.tails import at_tail, extender
from strandline_backup.restore.whole_point import naming_whole_point
from strandline_broker.tiering.batch_check import BatchCheck
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.formats.keys import TopicKeys
from strandline_tiered.formats.topic_manifest import encode_topic_manifest
from strandline_tiered.reading.tail_check import check_tails
from strandline_tiered.tails.tail import encode_tail

CREDITS = TopicKeys(OLD, "credits", UUID(int=7))


class Ledger(BuiltSource):
    """Each transfer is a transaction with a record in `orders` and one in `credits`."""

    @classmethod
    async def start(cls, producer=1):
        """Return a ledger with one transfer in its point, and one in its first tail. Without `producer`, they are plain."""
        ledger = cls(MemoryStore(), version=2)
        ledger.producer = producer
        (ledger.orders,), (ledger.credits,) = await ledger.create(ORDERS), await ledger.create(CREDITS)
        ledger.transfer()
        ledger.first_point = await ledger.point()
        ledger.transfer()
        await ledger.tail()
        return ledger

    def transfer(self):
        for log in (self.orders, self.credits):
            log.append(producer=self.producer)
            if self.producer is not None:
                log.end_transaction(self.producer, commit=True)

    async def split(self, tail_count):
        """Lose `credits` after a transfer that no tail has, and return the time of the last whole tail."""
        whole_time = self.time
        self.lag(self.credits)
        self.transfer()
        self.splits.add(self.credits.id)
        for _ in range(tail_count):
            await self.tail()
        return whole_time

    @property
    def time(self):
        return format_time(self.now_ms)

    async def restored(self, **options):
        """Return the numbers of transfers in both topics, and the status."""
        copy = await copied(self.store, into=MemoryStore(), **options)
        counts = [len((await copy_of(copy, log)).offsets) for log in (self.orders, self.credits)]
        return counts, report_of(copy).status_fields()

    async def stall(self):
        with pytest.raises(StalledError) as stall:
            await planned(self.store)
        assert stall.value.reason == "TransactionsSplit"
        return stall.value


def warning_with(text, status):
    (warning,) = (warning for warning in status["warnings"] if text in warning)
    return warning


@on_loop
async def test_a_whole_cut_is_restored_and_names_the_partitions_and_groups_that_lag():
    ledger = await Ledger.start()
    since = ledger.time
    ledger.lag(ledger.credits)
    ledger.credits.append(3)
    for group, log, offset in (
        ("ahead", ledger.credits, 7),
        ("behind", ledger.credits, 4),
        ("other", ledger.orders, 5),
    ):
        await ledger.commit(group, log, offset)
    for _ in range(10):
        ledger.orders.append()
        await ledger.tail()
    for options in ({}, {"target": NEWEST}):
        counts, status = await ledger.restored(**options)
        assert (counts, status["offsetsMovedBack"], status["tailTime"]) == ([12, 2], 1, ledger.time)
        assert warning_with("lagged, so", status).endswith(f"credits-0 since {since} (offline)")
        assert warning_with("repeat work", status).endswith(": ahead")
    _, status = await ledger.restored()
    assert "and so are earlier ones of the partitions that lagged" in status["message"]
    assert "Transactions are whole and match the committed offsets;" in status["message"]


@on_loop
async def test_a_whole_cut_that_is_a_minute_older_is_restored_instead():
    ledger = await Ledger.start()
    whole_time = await ledger.split(6)
    counts, status = await ledger.restored()
    assert (counts, status["point"]["time"]) == ([2, 2], whole_time)
    assert warning_with("is newer", status).startswith(f"the tail of {ledger.time} is newer, but may split")
    assert "Transactions are whole and match the committed offsets;" in status["message"]
    _, status = await ledger.restored(target=NEWEST)
    assert f"the tail of {whole_time} keeps them whole" in warning_with("may be split", status)


@on_loop
async def test_an_older_whole_cut_stalls_with_two_choices_that_both_restore():
    ledger = await Ledger.start()
    whole_time = await ledger.split(7)
    assert str(await ledger.stall()) == (
        f"the newest backup has no consistent end for credits-0. "
        f"The time {ledger.time} restores the most, but transactions that "
        f"wrote there may be split. The time {whole_time} keeps all transactions whole, but loses 70s more of every topic. "
        "Set spec.bootstrap.pointTime to the time that you choose"
    )
    assert (await ledger.restored(point_time=whole_time))[0] == [2, 2]
    counts, status = await ledger.restored(point_time=ledger.time)
    assert (counts, "committed offsets, except in credits-0" in status["message"]) == ([3, 2], True)
    assert warning_with("may be split", status) == "transactions that wrote to credits-0 may be split"


@on_loop
async def test_no_cut_is_whole_after_a_point_that_is_not():
    ledger = await Ledger.start()
    await ledger.split(1)
    await ledger.point()
    assert (await ledger.stall()).whole_point_time == ""
    # The partition has returned, but the restore cannot end it exactly at a cut of this chain.
    ledger.lagging.clear()
    ledger.splits.clear()
    await ledger.tail()
    stall = await ledger.stall()
    assert ("credits-0" in stall.problem, stall.whole_point_time) == (True, "")


@on_loop
async def test_the_stall_names_an_older_whole_point_that_the_bucket_still_has():
    ledger = await Ledger.start()
    request = (await planned(ledger.store)).plan.request
    await ledger.split(1)
    await ledger.point()
    await ledger.point()
    with pytest.raises(StalledError, match="keeps all transactions whole") as stall:
        async with naming_whole_point(request):
            await planned(ledger.store)
    assert stall.value.whole_point_time == format_time(ledger.first_point.taken_at_ms)


@on_loop
async def test_damage_does_not_lead_back_to_a_cut_that_is_not_whole():
    ledger = await Ledger.start()
    whole_time = await ledger.split(1)
    ledger.lagging.clear()
    ledger.splits.clear()
    damaged = await ledger.tail(change=lambda piece: piece._replace(previous_epoch=0))
    counts, status = await ledger.restored()
    assert (counts, status["point"]["time"]) == ([2, 2], whole_time)
    assert damaged.head.name.tail_key(OLD) in warning_with("cannot be used", status)


@on_loop
async def test_a_verdict_without_partitions_is_not_whole():
    ledger = await Ledger.start()
    await ledger.split(6)
    tail = await ledger.tail()
    await ledger.store.put(tail.head.name.tail_key(OLD), (encode_tail(replace(tail, splits=frozenset())),))
    assert "has no consistent end for partitions that lag" in (await ledger.stall()).problem


@on_loop
async def test_a_topic_that_is_left_out_does_not_hold_the_others_back():
    ledger = await Ledger.start()
    await ledger.split(7)
    copy = await copied(ledger.store, choice=Choice(left_out=frozenset({"credits"})))
    assert len((await copy_of(copy, ledger.orders)).offsets) == 3


@on_loop
async def test_the_search_for_a_whole_cut_ignores_a_topic_that_is_left_out():
    ledger = await Ledger.start()
    await ledger.split(7)
    whole_time = ledger.time
    ledger.lag(ledger.orders)
    ledger.splits.add(ledger.orders.id)
    await ledger.tail()
    copy = await copied(ledger.store, choice=Choice(left_out=frozenset({"credits"})))
    assert report_of(copy).status_fields()["point"]["time"] == whole_time
    assert len((await copy_of(copy, ledger.orders)).offsets) == 3


@on_loop
async def test_the_search_for_a_whole_cut_ignores_a_topic_that_has_no_object_in_the_bucket():
    ledger = await Ledger.start()
    (unlisted,) = await ledger.create(TopicKeys(OLD, "unlisted", UUID(int=9)), has_manifest=False)
    await ledger.tail()
    ledger.lag(unlisted)
    ledger.splits.add(unlisted.id)
    for _ in range(3):
        ledger.transfer()
        await ledger.tail()
    whole_time = ledger.time
    ledger.lag(ledger.orders)
    ledger.splits.add(ledger.orders.id)
    await ledger.tail()
    copy = await copied(ledger.store)
    assert report_of(copy).status_fields()["point"]["time"] == whole_time


@on_loop
async def test_a_selected_second_means_its_whole_tail():
    ledger = await Ledger.start()
    whole_time = ledger.time
    ledger.now_ms -= 9_500
    await ledger.split(9)
    assert (await ledger.restored(point_time=whole_time))[0] == [2, 2]


@on_loop
async def test_a_tail_never_carries_an_end_from_below_its_point():
    ledger = await Ledger.start()
    ledger.lag(ledger.credits)
    lag = ledger.lagging.pop(ledger.credits.id)
    ledger.transfer()
    pending = ledger.cut_point()
    ledger.lagging[ledger.credits.id] = lag
    await ledger.tail()
    await ledger.store_point(pending)
    assert (await ledger.restored())[0] == [3, 3]
    ledger.lagging.clear()
    ledger.transfer()
    await ledger.tail()
    assert (await ledger.restored())[0] == [4, 4]
    assert (await check_tails(ledger.store, OLD, BatchCheck)).problem == ""


@pytest.mark.parametrize("later_uploads", [False, True])
@on_loop
async def test_a_partition_that_lags_in_the_point_comes_from_its_uploads_and_the_pieces(later_uploads):
    ledger = await Ledger.start(producer=None)
    ledger.lag(ledger.credits)
    await ledger.point()
    await ledger.store.delete([key for key in ledger.store.objects if "/tails/" in key])
    if later_uploads:
        ledger.credits.append()
        await ledger.upload(ledger.credits)
    for _ in range(2):
        for options in ({"target": NEWEST}, {}):
            counts, status = await ledger.restored(**options)
            assert (counts, "credits-0" in warning_with("lagged, so", status)) == (
                [2, 2 + later_uploads],
                True,
            )
        assert status["point"]["uncoveredCount"] == later_uploads
        await ledger.tail()


async def returned_after_the_point(*, is_uploaded):
    """Return a ledger whose `credits` lags in a whole point and tail, and then gets a transfer. Also return their times."""
    ledger = await Ledger.start()
    ledger.lag(ledger.credits)
    await ledger.point()
    times = [ledger.time]
    await ledger.tail()
    times.append(ledger.time)
    ledger.lagging.clear()
    ledger.transfer()
    if is_uploaded:
        await ledger.upload(ledger.credits)
    return ledger, times


@on_loop
async def test_no_cut_is_whole_that_a_returned_partition_passes_with_a_transaction():
    for is_uploaded in (False, True):
        ledger, (_, tail_time) = await returned_after_the_point(is_uploaded=is_uploaded)
        ledger.splits.add(ledger.credits.id)
        await ledger.tail()
        stall = await ledger.stall()
        assert ("keeps all" in stall.problem, stall.whole_point_time) == (False, "")
        assert (await ledger.restored(point_time=ledger.time))[0] == [3, 3]
        _, status = await ledger.restored(point_time=tail_time)
        assert "transactions that wrote to credits-0 may be split" in status["warnings"]
        _, status = await ledger.restored(target=NEWEST)
        assert not any("keeps them whole" in warning for warning in status["warnings"])


@on_loop
async def test_no_earlier_cut_is_offered_beside_uploads_that_no_tail_has_judged():
    ledger, _ = await returned_after_the_point(is_uploaded=False)
    await ledger.tail()
    ledger.lag(ledger.orders)
    ledger.splits.add(ledger.orders.id)
    await ledger.tail()
    request = (await planned(ledger.store)).plan.request
    ledger.transfer()
    await ledger.upload(ledger.credits)
    with pytest.raises(StalledError) as stall:
        async with naming_whole_point(request):
            await planned(ledger.store)
    assert stall.value.whole_point_time == format_time(ledger.first_point.taken_at_ms)


@on_loop
async def test_half_a_transaction_in_uploads_after_the_last_tail_stalls():
    ledger, (_, tail_time) = await returned_after_the_point(is_uploaded=True)
    stall = await ledger.stall()
    assert ("credits-0" in stall.problem, tail_time in stall.problem) == (True, True)


@on_loop
async def test_half_a_transaction_in_another_branch_of_the_log_stalls():
    ledger = await Ledger.start()
    ledger.lag(ledger.credits)
    await ledger.point()
    ledger.credits.truncate(2)
    ledger.transfer()
    await ledger.upload(ledger.credits)
    await ledger.stall()


@on_loop
async def test_plain_uploads_after_the_last_tail_do_not_stall():
    ledger = await Ledger.start(producer=None)
    ledger.lag(ledger.credits)
    await ledger.point()
    await ledger.tail()
    ledger.credits.append()
    await ledger.upload(ledger.credits)
    assert (await ledger.restored(point_time=ledger.time))[0] == [2, 3]
    assert (await ledger.restored())[0] == [2, 3]


@on_loop
async def test_a_cut_stays_whole_while_the_partition_that_lags_in_the_point_has_not_returned():
    ledger = await Ledger.start()
    ledger.lag(ledger.credits)
    await ledger.point()
    ledger.splits.add(ledger.credits.id)
    await ledger.tail()
    assert (await ledger.restored())[0] == [2, 2]
    await ledger.upload(ledger.credits)
    assert (await ledger.restored())[0] == [2, 2]


@on_loop
async def test_a_topic_that_was_deleted_after_the_point_does_not_split():
    ledger = await Ledger.start()
    await ledger.split(1)
    await ledger.point()
    del ledger.topics[CREDITS.topic_id]
    await ledger.tail()
    assert (await ledger.restored())[0][0] == 3


async def deleted_while_lagging(*, has_new_point=False):
    """Return a ledger whose last cut shows `credits` as deleted, and lacks a transfer there. It has no topic tombstone."""
    ledger = await Ledger.start()
    ledger.lag(ledger.credits)
    ledger.lagging[ledger.credits.id] = ledger.lagging[ledger.credits.id]._replace(reason="unreadable")
    ledger.transfer()
    ledger.splits.add(ledger.credits.id)
    del ledger.topics[CREDITS.topic_id]
    await (ledger.point() if has_new_point else ledger.tail())
    return ledger


async def undelete_credits(ledger):
    """Store a live topic manifest that is newer than the last cut."""
    manifest = await put_topic(ledger.store, CREDITS, 1, epoch=9)
    later = replace(manifest, name=manifest.name._replace(sequence=2), written_at_ms=ledger.now_ms + 1)
    await ledger.store.put(CREDITS.key(later.name), (encode_topic_manifest(later),))


async def assert_credits_stays_deleted(ledger):
    copy = await copied(ledger.store, into=MemoryStore())
    assert [topic.keys.topic for topic in copy.plan.topics.topics] == ["orders"]
    assert [topic.keys.topic for topic in copy.plan.topics.deleted] == ["credits"]
    status = report_of(copy).status_fields()
    assert status["point"]["time"] == ledger.time
    assert "credits-0" in warning_with("may be split after an undelete", status)


@pytest.mark.parametrize("has_new_point", [False, True])
@on_loop
async def test_a_deleted_topic_that_splits_stays_deleted_before_its_tombstone_is_stored(has_new_point):
    await assert_credits_stays_deleted(await deleted_while_lagging(has_new_point=has_new_point))


@on_loop
async def test_an_undelete_after_the_cut_does_not_revive_a_topic_that_splits():
    ledger = await deleted_while_lagging()
    await undelete_credits(ledger)
    await assert_credits_stays_deleted(ledger)


@on_loop
async def test_a_deleted_topic_stays_deleted_if_its_uploads_pass_the_cut_with_a_transaction():
    ledger = await Ledger.start()
    ledger.lag(ledger.credits)
    del ledger.topics[CREDITS.topic_id]
    await ledger.point()
    await undelete_credits(ledger)
    ledger.transfer()
    await ledger.upload(ledger.credits)
    await assert_credits_stays_deleted(ledger)


@on_loop
async def test_a_deleted_topic_that_splits_is_restored_on_request_with_a_warning():
    ledger = await deleted_while_lagging()
    counts, status = await ledger.restored(choice=Choice(include_deleted=True))
    assert counts == [3, 2]
    assert "credits-0" in warning_with("may be split after an undelete", status)


async def undeleted_after_a_point_that_splits(tail_count):
    """Return a ledger whose only whole cut shows `credits` as deleted, and the time of that cut. Tails follow it."""
    ledger = await Ledger.start()
    await ledger.split(1)
    await ledger.point()
    topic = ledger.topics.pop(CREDITS.topic_id)
    ledger.orders.append()
    tail = await ledger.tail()
    # A broker does not count the partitions of a deleted topic.
    whole = replace(tail, head=tail.head._replace(is_whole=True))
    await ledger.store.put(tail.head.name.tail_key(OLD), (encode_tail(whole),))
    whole_time = ledger.time
    ledger.topics[CREDITS.topic_id] = topic
    await undelete_credits(ledger)
    for _ in range(tail_count):
        ledger.orders.append()
        await ledger.tail()
    return ledger, whole_time


@on_loop
async def test_a_restore_stalls_instead_of_undoing_an_undelete_and_offers_both_cuts():
    ledger, whole_time = await undeleted_after_a_point_that_splits(2)
    stall = await ledger.stall()
    assert stall.whole_point_time == whole_time
    assert "loses 20s more of every topic, and the undelete of credits" in str(stall)
    assert (await ledger.restored(point_time=ledger.time))[0] == [6, 2]
    copy = await copied(ledger.store, into=MemoryStore(), point_time=whole_time)
    assert len((await copy_of(copy, ledger.orders)).offsets) == 4
    assert [topic.keys.topic for topic in copy.plan.topics.deleted] == ["credits"]
    status = report_of(copy).status_fields()
    assert status["point"]["time"] == whole_time
    assert "credits-0" in warning_with("may be split after an undelete", status)


@on_loop
async def test_a_restore_steps_back_by_itself_if_the_topic_that_splits_is_deleted_in_both_cuts():
    ledger, whole_time = await undeleted_after_a_point_that_splits(0)
    del ledger.topics[CREDITS.topic_id]
    ledger.lag(ledger.orders)
    ledger.splits.add(ledger.orders.id)
    await ledger.tail()
    copy = await copied(ledger.store, into=MemoryStore())
    assert report_of(copy).status_fields()["point"]["time"] == whole_time


@on_loop
async def test_a_transaction_after_an_undelete_is_not_visible_at_the_cut_before_it():
    ledger, whole_time = await undeleted_after_a_point_that_splits(0)
    ledger.lagging.clear()
    ledger.transfer()
    await ledger.tail()
    await ledger.upload(ledger.credits)
    copy = await copied(ledger.store, into=MemoryStore(), point_time=whole_time)
    assert [topic.keys.topic for topic in copy.plan.topics.topics] == ["orders"]
    assert len((await copy_of(copy, ledger.orders)).offsets) == 4


@on_loop
async def test_the_stall_offers_an_older_cut_before_an_undelete():
    ledger, whole_time = await undeleted_after_a_point_that_splits(7)
    assert (await ledger.stall()).whole_point_time == whole_time


@on_loop
async def test_the_search_for_a_whole_cut_passes_tails_that_only_the_point_splits():
    ledger, whole_time = await undeleted_after_a_point_that_splits(0)
    ledger.lagging.clear()
    ledger.splits.clear()
    for _ in range(2):
        assert (await ledger.tail()).head.is_whole
    assert (await ledger.stall()).whole_point_time == whole_time


def _in_verdict(original, replacement):
    return at_tail, "verdict_of", original, replacement


MUTANTS = {
    "ignores the tail's verdict": (
        _in_verdict("is_whole and tail.head.is_whole", "is_whole"),
        test_a_whole_cut_that_is_a_minute_older_is_restored_instead,
    ),
    "ignores the point's verdict": (
        _in_verdict("is_whole and tail.head.is_whole", "tail.head.is_whole"),
        test_no_cut_is_whole_after_a_point_that_is_not,
    ),
    "takes every lag for a split": (
        _in_verdict("is_whole and tail.head.is_whole", "is_whole and not tail.lagging"),
        test_a_whole_cut_is_restored_and_names_the_partitions_and_groups_that_lag,
    ),
    "takes unknown for whole": (
        _in_verdict("bool(splits) and not names", "not names"),
        test_a_verdict_without_partitions_is_not_whole,
    ),
    "counts topics that are left out": (
        _in_verdict(" and topic_id in restored", ""),
        test_a_topic_that_is_left_out_does_not_hold_the_others_back,
    ),
    "counts topics that are left out when it steps back": (
        (at_tail.ChainRestore, "_is_whole_without_overruns", " and not self._leaves_out_topics", ""),
        test_the_search_for_a_whole_cut_ignores_a_topic_that_is_left_out,
    ),
    "counts topics that were deleted": (
        _in_verdict("topics = tail.topics", "topics = point.topics"),
        test_a_topic_that_was_deleted_after_the_point_does_not_split,
    ),
    "revives a deleted topic that splits": (
        (target, "with_unrecorded_deletions", "topic.keys.topic_id in splitting_ids or ", ""),
        test_an_undelete_after_the_cut_does_not_revive_a_topic_that_splits,
    ),
    "steps back to no tail of a point that is not whole": (
        (at_tail.ChainRestore, "_is_whole_without_overruns", "overruns=()).is_whole", "overruns=()) is None"),
        test_a_restore_stalls_instead_of_undoing_an_undelete_and_offers_both_cuts,
    ),
    "undoes an undelete by itself": (
        (at_tail, "check_step_back", " and not undeleted", ""),
        test_a_restore_stalls_instead_of_undoing_an_undelete_and_offers_both_cuts,
    ),
    "takes a split of the point for an overrun": (
        (at_tail.ChainRestore, "_is_whole_without_overruns", " and self._point.is_whole:", ":"),
        test_the_search_for_a_whole_cut_passes_tails_that_only_the_point_splits,
    ),
    "ignores a transaction after the cut": (
        (at_tail, "find_overruns", "partition in last.splits", "False"),
        test_no_cut_is_whole_that_a_returned_partition_passes_with_a_transaction,
    ),
    "trusts uploads that no tail has judged": (
        (at_tail, "passes_end", "manifest.end_offset > end.offset", "False"),
        test_half_a_transaction_in_uploads_after_the_last_tail_stalls,
    ),
    "trusts another branch of the log": (
        (at_tail, "passes_end", "end.epoch != NO_EPOCH", "False"),
        test_half_a_transaction_in_another_branch_of_the_log_stalls,
    ),
    "takes all uploads for transactions": (
        (at_tail.ChainRestore, "_has_uploaded_transaction", " and object_end.has_transactions", ""),
        test_plain_uploads_after_the_last_tail_do_not_stall,
    ),
    "counts uploads that the cut has judged": (
        (at_tail, "passes_end", "> end.offset", ">= end.offset"),
        test_a_cut_stays_whole_while_the_partition_that_lags_in_the_point_has_not_returned,
    ),
    "counts a partition that has not returned": (
        (at_tail, "find_overruns", "> end.offset", ">= end.offset"),
        test_a_cut_stays_whole_while_the_partition_that_lags_in_the_point_has_not_returned,
    ),
    "steps back without a limit": (
        (at_tail, "check_step_back", " and loss_ms <= MAX_STEP_BACK_MS", ""),
        test_an_older_whole_cut_stalls_with_two_choices_that_both_restore,
    ),
    "steps back less than a minute": (
        (at_tail, "check_step_back", "loss_ms <=", "loss_ms <"),
        test_a_whole_cut_that_is_a_minute_older_is_restored_instead,
    ),
    "steps back to a point that is not whole": (
        (at_tail, "check_step_back", "if earlier.is_whole and loss_ms", "if loss_ms"),
        test_no_cut_is_whole_after_a_point_that_is_not,
    ),
    "judges the newest tail although it is unusable": (
        (at_tail.ChainRestore, "run", "not usable.verdict.is_whole and", "not chain.heads[-1].is_whole and"),
        test_damage_does_not_lead_back_to_a_cut_that_is_not_whole,
    ),
    "overrules the selected time": (
        (at_tail.ChainRestore, "run", " and not self._source.point_time", ""),
        test_an_older_whole_cut_stalls_with_two_choices_that_both_restore,
    ),
    "selects the last tail of a second": (
        (target, "_chain_up_to_selected_time", "(head.is_whole, head.name)", "head.name"),
        test_a_selected_second_means_its_whole_tail,
    ),
    "recommends a tail that is not whole": (
        (target, "up_to_last_whole", "while heads and", "while False and"),
        test_a_whole_cut_that_is_a_minute_older_is_restored_instead,
    ),
    "applies an end from below the point": (
        (extender.Extender, "load_tail", "on_point(tail, self.point)", "tail"),
        test_a_tail_never_carries_an_end_from_below_its_point,
    ),
}


@pytest.mark.parametrize(("edit", "test"), MUTANTS.values(), ids=list(MUTANTS))
def test_a_test_fails_without_each_rule(monkeypatch, edit, test):
    mutate(monkeypatch, *edit)
    with pytest.raises((AssertionError, StalledError, pytest.fail.Exception)):
        test()
