"""The transaction coordinator's responses to its clients, step by step."""

import pytest
from tests.harness.txn.support import FIRST_MS, A, B, Driver

from strandline_broker.machine import ProducerEpoch
from strandline_broker.txn.config import TransactionConfig
from strandline_broker.txn.transaction import LAST_CLIENT_EPOCH, MAX_EPOCH, Transaction
from strandline_protocol.errors import ErrorCode, KafkaError

NONE = ErrorCode.NONE


def test_a_transaction_from_its_beginning_to_its_end() -> None:
    driver = Driver()
    assert driver.init() == (NONE, 1001, 0)
    producer = ProducerEpoch(1001, 0)
    assert driver.state() == "Empty"
    assert driver.add(producer, A) is NONE
    assert driver.add(producer, A, B) is NONE
    assert driver.state() == "Ongoing"
    assert driver.end(producer)[0] is NONE
    assert driver.state() == "PrepareCommit"
    (decision,) = driver.decided
    assert decision == ("x", producer, True, 0, {A, B})
    driver.confirm(partitions=[A])
    assert driver.state() == "PrepareCommit"
    driver.confirm(partitions=[B])
    assert driver.state() == "CompleteCommit"
    assert driver.end(producer)[0] is NONE, "a retry"
    assert driver.end(producer, commit=False)[0] is ErrorCode.INVALID_TXN_STATE


def test_partitions_that_are_added_twice_are_written_once() -> None:
    driver = Driver()
    producer = driver.begun(A, B)
    before = len(driver.log)
    assert driver.add(producer, B) is NONE
    assert len(driver.log) == before


def test_requests_during_a_pending_transition_get_concurrent_transactions() -> None:
    driver = Driver()
    producer = driver.begun(A)
    driver.auto_commit = False
    assert driver.end(producer) is None
    assert driver.add(producer, B) is ErrorCode.CONCURRENT_TRANSACTIONS
    assert driver.end(producer)[0] is ErrorCode.CONCURRENT_TRANSACTIONS
    assert driver.init()[0] is ErrorCode.CONCURRENT_TRANSACTIONS


def test_pending_markers_block_the_next_transaction() -> None:
    driver = Driver()
    producer = driver.begun(A)
    driver.end(producer)
    assert driver.end(producer)[0] is ErrorCode.CONCURRENT_TRANSACTIONS
    assert driver.end(producer, commit=False)[0] is ErrorCode.INVALID_TXN_STATE
    assert driver.add(producer, A) is ErrorCode.CONCURRENT_TRANSACTIONS
    driver.confirm()
    assert driver.add(producer, A) is NONE


def test_a_new_producer_aborts_the_open_transaction_and_fences_the_old_one() -> None:
    driver = Driver()
    first = driver.begun(A)
    assert driver.init()[0] is ErrorCode.CONCURRENT_TRANSACTIONS
    (decision,) = driver.decided
    assert (decision.committed, decision.producer) == (False, ProducerEpoch(first.producer_id, 1))
    assert driver.end(first)[0] is ErrorCode.PRODUCER_FENCED
    driver.confirm()
    assert driver.init() == (NONE, first.producer_id, 2)
    assert driver.add(first, A) is ErrorCode.PRODUCER_FENCED


@pytest.mark.parametrize("version", [0, 2])
def test_a_transaction_that_takes_too_long_is_aborted_and_its_producer_fenced(version: int) -> None:
    driver = Driver()
    producer = driver.begun(A, version=version)
    driver.pass_time(59_999)
    assert driver.state() == "Ongoing"
    driver.pass_time(1)
    assert driver.state() == "PrepareAbort"
    (decision,) = driver.decided
    assert decision.producer.epoch == producer.epoch + 1, "partitions refuse the old epoch from the marker on"
    driver.confirm()
    assert driver.state() == "CompleteAbort"
    assert driver.add(producer, A, version=version) is ErrorCode.PRODUCER_FENCED
    assert driver.end(producer, version=version)[0] is ErrorCode.PRODUCER_FENCED


def test_a_timeout_above_the_maximum_is_rejected() -> None:
    driver = Driver(TransactionConfig(max_timeout_ms=1000))
    for timeout_ms in (1001, 0, -5):
        assert driver.init(timeout_ms=timeout_ms) == (ErrorCode.INVALID_TRANSACTION_TIMEOUT, -1, -1)
    assert driver.init(timeout_ms=1000)[0] is NONE


def test_unknown_producers_are_rejected() -> None:
    driver = Driver()
    stranger = ProducerEpoch(5, 0)
    assert driver.add(stranger, A) is ErrorCode.INVALID_PRODUCER_ID_MAPPING
    assert driver.end(stranger)[0] is ErrorCode.INVALID_PRODUCER_ID_MAPPING
    driver.begun(A)
    assert driver.add(stranger, A) is ErrorCode.INVALID_PRODUCER_ID_MAPPING
    with pytest.raises(KafkaError, match="TRANSACTIONAL_ID_NOT_FOUND"):
        driver.shard.describe("y")


# -- version 2: an epoch for each transaction (KIP-890) ----------------------------------------------------------------


def test_with_version_2_each_transaction_has_its_own_epoch() -> None:
    driver = Driver()
    producer = driver.begun(A, version=2)
    after = (NONE, producer.producer_id, 1)
    assert driver.end(producer, version=2) == after
    assert driver.decided[-1].producer.epoch == 1, "newer than the records"
    assert driver.end(producer, version=2)[0] is ErrorCode.CONCURRENT_TRANSACTIONS
    driver.confirm()
    assert driver.end(producer, version=2) == after, "a retry"
    assert driver.end(producer, commit=False, version=2)[0] is ErrorCode.INVALID_TXN_STATE
    following = ProducerEpoch(*after[1:])
    assert driver.end(following, version=2)[0] is ErrorCode.INVALID_TXN_STATE, "there is nothing to commit"
    assert driver.add(producer, A, version=2) is ErrorCode.PRODUCER_FENCED
    assert driver.add(following, A, version=2) is NONE


def test_with_version_2_a_producer_may_end_its_next_transaction_while_the_last_one_completes() -> None:
    """It aborts before any partition took a record: nobody has told the coordinator that a transaction began."""
    driver = Driver()
    producer = driver.begun(A, version=2)
    following = ProducerEpoch(*driver.end(producer, version=2)[1:])
    assert driver.end(following, commit=False, version=2)[0] is ErrorCode.CONCURRENT_TRANSACTIONS
    driver.auto_commit = False
    driver.confirm()
    assert driver.end(following, commit=False, version=2)[0] is ErrorCode.CONCURRENT_TRANSACTIONS
    assert driver.end(producer, version=2)[0] is ErrorCode.CONCURRENT_TRANSACTIONS, "a retry"
    driver.auto_commit = True
    driver.commit_next()
    assert driver.end(following, commit=False, version=2) == (NONE, producer.producer_id, 2)


@pytest.mark.parametrize("version", [0, 2])
def test_an_epoch_that_is_still_to_come_was_given_out_by_a_successor(version: int) -> None:
    driver = Driver()
    producer = driver.begun(A, version=version)
    later = ProducerEpoch(producer.producer_id, producer.epoch + 1)
    assert driver.add(later, A, version=version) is ErrorCode.NOT_COORDINATOR
    assert driver.end(later, version=version)[0] is ErrorCode.NOT_COORDINATOR
    assert driver.shard.verify_partitions("x", later, [A]) == {A: ErrorCode.NOT_COORDINATOR}


def test_a_possibly_deposed_coordinator_does_not_report_an_empty_transaction() -> None:
    """The successor may know of a transaction: with version 2 a client does not hear who was told."""
    driver = Driver()
    _, producer_id, epoch = driver.init()
    driver.auto_commit = False
    assert driver.end(ProducerEpoch(producer_id, epoch), version=2) is None
    assert driver.end(ProducerEpoch(producer_id, epoch), version=2)[0] is ErrorCode.CONCURRENT_TRANSACTIONS
    driver.fail_next(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    assert driver.answers["2"]["error_code"] is ErrorCode.NOT_COORDINATOR
    assert driver.state() == "Empty"


def test_with_version_2_a_producer_may_abort_what_no_partition_has_seen() -> None:
    driver = Driver()
    _, producer_id, epoch = driver.init()
    producer = ProducerEpoch(producer_id, epoch)
    assert driver.end(producer, commit=True, version=2)[0] is ErrorCode.INVALID_TXN_STATE
    assert driver.end(producer, commit=False, version=2) == (NONE, producer_id, 1)
    assert driver.state() == "CompleteAbort"
    assert driver.decided == []


def test_a_producer_gets_a_new_id_when_its_epochs_are_exhausted() -> None:
    driver = Driver()
    driver.know("x", Transaction(7, epoch=LAST_CLIENT_EPOCH - 1, timeout_ms=60_000))
    producer = ProducerEpoch(7, LAST_CLIENT_EPOCH - 1)
    driver.add(producer, A, version=2)
    assert driver.end(producer, version=2) == (NONE, 7, LAST_CLIENT_EPOCH)
    driver.confirm()
    last = ProducerEpoch(7, LAST_CLIENT_EPOCH)
    assert driver.add(last, A, version=2) is NONE
    after = driver.end(last, version=2)
    assert after == (NONE, 1001, 0)
    assert driver.decided[-1].producer == (7, MAX_EPOCH)
    driver.confirm()
    assert driver.end(last, version=2) == after, "a retry"
    assert driver.add(ProducerEpoch(1001, 0), A, version=2) is NONE


@pytest.mark.parametrize("failover", [False, True])
def test_a_new_producer_id_waits_for_the_markers_of_the_old_one(failover: bool) -> None:
    driver = Driver()
    driver.know("x", Transaction(7, epoch=LAST_CLIENT_EPOCH, timeout_ms=60_000))
    old = ProducerEpoch(7, LAST_CLIENT_EPOCH)
    driver.add(old, A, version=2)
    new = ProducerEpoch(*driver.end(old, version=2)[1:])
    if failover:
        driver.take_over()
    assert driver.add(new, A, version=2) is ErrorCode.CONCURRENT_TRANSACTIONS
    assert driver.end(new, commit=False, version=2)[0] is ErrorCode.CONCURRENT_TRANSACTIONS
    assert driver.init(expected=new)[0] is ErrorCode.CONCURRENT_TRANSACTIONS
    assert driver.add(ProducerEpoch(8, 0), A, version=2) is ErrorCode.INVALID_PRODUCER_ID_MAPPING
    driver.confirm()
    assert driver.add(new, A, version=2) is NONE


# -- InitProducerId of a producer that goes on (KIP-360) ---------------------------------------------------------------


def test_a_producer_can_bump_its_epoch_unless_it_was_fenced() -> None:
    driver = Driver()
    _, producer_id, _ = driver.init()
    mine = ProducerEpoch(producer_id, 0)
    assert driver.init(expected=mine) == (NONE, producer_id, 1)
    assert driver.init(expected=mine) == (NONE, producer_id, 1), "the answer was lost"
    assert driver.init() == (NONE, producer_id, 2), "another one"
    assert driver.init(expected=mine)[0] is ErrorCode.PRODUCER_FENCED
    assert driver.init(expected=ProducerEpoch(7, 0))[0] is ErrorCode.PRODUCER_FENCED


def test_a_fenced_producer_cannot_end_the_transaction_of_its_successor() -> None:
    driver = Driver()
    _, producer_id, epoch = driver.init()
    successor = driver.begun(A)
    assert driver.init(expected=ProducerEpoch(producer_id, epoch))[0] is ErrorCode.PRODUCER_FENCED
    assert driver.state() == "Ongoing"
    assert driver.end(successor)[0] is NONE


def test_a_producer_id_ends_with_its_epochs() -> None:
    driver = Driver()
    driver.know("x", Transaction(7, epoch=LAST_CLIENT_EPOCH - 1))
    assert driver.init() == (NONE, 7, LAST_CLIENT_EPOCH)
    last = ProducerEpoch(7, LAST_CLIENT_EPOCH)
    assert driver.init(expected=last) == (NONE, 1001, 0)
    assert driver.init(expected=last) == (NONE, 1001, 0), "the answer was lost"


def test_no_client_learns_the_epoch_that_only_fences() -> None:
    driver = Driver()
    driver.know("x", Transaction(7, epoch=LAST_CLIENT_EPOCH, timeout_ms=60_000))
    producer = ProducerEpoch(7, LAST_CLIENT_EPOCH)
    driver.add(producer, A, version=2)
    driver.pass_time(60_000)
    assert driver.decided[-1].producer.epoch == MAX_EPOCH
    driver.confirm()
    assert driver.end(producer, commit=False, version=2)[0] is ErrorCode.PRODUCER_FENCED
    error, producer_id, epoch = driver.init(expected=producer)
    assert (error, epoch) == (NONE, 0)
    assert producer_id != producer.producer_id
    assert driver.init(expected=producer) == (NONE, producer_id, 0), "the response was lost"


def test_no_transaction_begins_in_the_epoch_that_only_fences() -> None:
    driver = Driver()
    driver.know("x", Transaction(7, epoch=MAX_EPOCH, timeout_ms=60_000))
    producer = ProducerEpoch(7, MAX_EPOCH)
    assert driver.add(producer, A, version=2) is ErrorCode.PRODUCER_FENCED
    assert driver.end(producer, commit=False, version=2)[0] is ErrorCode.PRODUCER_FENCED


@pytest.mark.parametrize("cause", ["timeout", "own request", "successor"])
def test_a_version_1_producer_recovers_from_an_abort_unless_it_has_a_successor(cause: str) -> None:
    driver = Driver()
    producer = driver.begun(A)
    if cause == "timeout":
        driver.pass_time(60_000)
    else:
        driver.init(expected=producer if cause == "own request" else None)
    driver.confirm()
    assert driver.end(producer)[0] is ErrorCode.PRODUCER_FENCED
    assert driver.init(expected=producer)[0] is (ErrorCode.PRODUCER_FENCED if cause == "successor" else NONE)


# -- failures and changes of the leader --------------------------------------------------------------------------------


@pytest.mark.parametrize("commit", [True, False])
def test_the_next_coordinator_completes_a_prepared_transaction(commit: bool) -> None:
    driver = Driver()
    producer = driver.begun(A, B)
    driver.end(producer, commit=commit)
    driver.confirm(partitions=[A])
    for _ in range(3):
        driver.take_over()
        (decision,) = driver.decided
        assert decision == ("x", producer, commit, 0, {A, B})
        assert driver.end(producer, commit=not commit)[0] is ErrorCode.INVALID_TXN_STATE
    driver.confirm()
    assert driver.state() == ("CompleteCommit" if commit else "CompleteAbort")
    driver.take_over()
    assert driver.decided == []


def test_the_next_coordinator_times_out_an_ongoing_transaction() -> None:
    driver = Driver()
    producer = driver.begun(A)
    driver.auto_commit = False
    driver.end(producer)
    driver.take_over()
    assert driver.state() == "Ongoing", "the decision was not committed"
    driver.auto_commit = True
    driver.pass_time(60_000)
    assert not driver.decided[-1].committed


def test_a_step_that_cannot_be_written_has_not_happened() -> None:
    driver = Driver()
    driver.auto_commit = False
    assert driver.init() is None
    driver.fail_next(ErrorCode.NOT_ENOUGH_REPLICAS)
    assert driver.answers["1"]["error_code"] is ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert len(driver.shard) == 0
    driver.auto_commit = True
    producer = driver.begun(A)
    driver.auto_commit = False
    driver.end(producer)
    driver.fail_next(ErrorCode.NOT_ENOUGH_REPLICAS)
    assert driver.state() == "Ongoing"
    driver.end(producer)
    driver.commit_next()
    driver.confirm()
    driver.fail_next(ErrorCode.KAFKA_STORAGE_ERROR)
    assert driver.state() == "PrepareCommit"
    driver.auto_commit = True
    driver.pass_time(driver.config.retry_interval_ms)
    assert driver.state() == "CompleteCommit"


def test_a_confirmation_of_an_earlier_transaction_completes_no_other() -> None:
    driver = Driver()
    producer = driver.begun(A, version=2)
    driver.end(producer, version=2)
    first = driver.decided[-1]
    driver.confirm()
    following = ProducerEpoch(producer.producer_id, 1)
    driver.add(following, A, version=2)
    driver.end(following, version=2)
    driver.confirm(first)
    assert driver.state() == "PrepareCommit"


# -- looking, and forgetting -------------------------------------------------------------------------------------------


def test_partitions_belong_to_the_open_transaction_or_not() -> None:
    driver = Driver()
    producer = driver.begun(A)
    verify = driver.shard.verify_partitions
    assert verify("x", producer, [A, B]) == {A: NONE, B: ErrorCode.TRANSACTION_ABORTABLE}
    assert verify("x", ProducerEpoch(producer.producer_id, -1), [A]) == {A: ErrorCode.PRODUCER_FENCED}
    assert verify("y", producer, [A]) == {A: ErrorCode.INVALID_PRODUCER_ID_MAPPING}
    driver.end(producer)
    assert verify("x", producer, [A]) == {A: ErrorCode.CONCURRENT_TRANSACTIONS}
    driver.confirm()
    assert verify("x", producer, [A]) == {A: ErrorCode.TRANSACTION_ABORTABLE}


def test_transactions_are_described_and_listed() -> None:
    driver = Driver()
    producer = driver.begun(A, B)
    driver.init("idle")
    shown = driver.shard.describe("x")
    assert shown["topics"] == [{"topic": "a", "partitions": [0]}, {"topic": "b", "partitions": [1]}]
    assert shown["transaction_start_time"] == FIRST_MS
    driver.now_ms += 5000

    def names(states: tuple[str, ...] = (), ids: tuple[int, ...] = (), open_for_ms: int = -1) -> list[str]:
        rows = driver.shard.list_transactions(states, ids, open_for_ms=open_for_ms, now_ms=driver.now_ms)
        return [row["transactional_id"] for row in rows]

    assert names() == ["x", "idle"]
    assert names(("Ongoing",)) == ["x"]
    assert names(ids=(producer.producer_id,)) == ["x"]
    assert names(open_for_ms=4999) == ["x"]
    assert names(open_for_ms=5000) == []


def test_a_name_that_no_record_can_hold_is_rejected() -> None:
    driver = Driver()
    assert driver.init("ü" * 20_000)[0] is ErrorCode.INVALID_REQUEST
    assert driver.init("x" * 32_767)[0] is NONE
    assert driver.shard.name_characters == 32_767


def test_idle_transactional_ids_expire_unless_a_transaction_is_open() -> None:
    config = TransactionConfig(id_expiration_ms=7_200_000, expiry_check_interval_ms=3_600_000)
    driver = Driver(config)
    for number in range(1200):
        driver.init(f"idle-{number}")
    driver.pass_time(3_600_000)
    driver.init("used")
    assert len(driver.shard) == 1201
    driver.pass_time(3_600_000)
    assert len(driver.shard) == 1
    assert driver.shard.name_characters == len("used")
    driver.take_over()
    assert len(driver.shard) == 1
    assert driver.shard.name_characters == len("used")
    assert driver.end(ProducerEpoch(1001, 0), name="idle-0")[0] is ErrorCode.INVALID_PRODUCER_ID_MAPPING
