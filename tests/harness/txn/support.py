"""Drives a transaction shard from a test, with a manual clock, scripted append outcomes, and markers to confirm."""

from collections.abc import Iterable
from typing import Any

from strandline_broker.machine import Decision, Effects, ProducerEpoch, TimerKey
from strandline_broker.txn.config import TransactionConfig
from strandline_broker.txn.records import encode_key, encode_value
from strandline_broker.txn.shard import EndRequest, InitRequest, TransactionShard
from strandline_broker.txn.transaction import Transaction
from strandline_broker.txn_partition import TxnPartition
from strandline_protocol.errors import ErrorCode

A, B = TxnPartition("a", 0), TxnPartition("b", 1)
FIRST_MS = 1_700_000_000_000


class Driver:
    """Executes the shard's effects in order, as the coordinator runtime would."""

    def __init__(self, config: TransactionConfig | None = None, *, auto_commit: bool = True) -> None:
        self.config = config or TransactionConfig()
        self.auto_commit = auto_commit
        self.shard = TransactionShard(self.config)
        self.now_ms = FIRST_MS
        self.log: list[tuple[bytes, bytes | None]] = []
        self.in_flight: list[Effects] = []
        self.timers: dict[TimerKey, int] = {}
        self.decided: list[Decision] = []
        self.answers: dict[str, Any] = {}
        self.next_id = 1000
        self._tickets = 0
        self.carry_out(self.shard.loaded(self.now_ms))

    # -- requests ------------------------------------------------------------------------------------------------------

    def init(self, name: str = "x", expected: ProducerEpoch | None = None, timeout_ms: int = 60_000) -> Any:
        """Send InitProducerId. Return (error, id, epoch), or None while the response is pending."""
        ticket, new_id = self._ticket(), -1
        if self.shard.needs_producer_id(name):
            self.next_id += 1
            new_id = self.next_id
        request = InitRequest(name, timeout_ms, expected)
        self.carry_out(self.shard.init_producer_id(ticket, request, new_id, self.now_ms))
        return self._producer(ticket)

    def add(
        self, producer: ProducerEpoch, *partitions: tuple[str, int], name: str = "x", version: int = 0
    ) -> ErrorCode | None:
        """Send AddPartitionsToTxn."""
        ticket = self._ticket()
        self.carry_out(self.shard.add_partitions(ticket, name, producer, partitions, version, self.now_ms))
        body = self.answers.get(ticket)
        return None if body is None else body["error_code"]

    def end(self, producer: ProducerEpoch, *, commit: bool = True, name: str = "x", version: int = 0) -> Any:
        """Send EndTxn and return (error, id, epoch)."""
        ticket, new_id = self._ticket(), -1
        if self.shard.needs_producer_id(name):
            self.next_id += 1
            new_id = self.next_id
        request = EndRequest(name, producer, commit, version)
        self.carry_out(self.shard.end_transaction(ticket, request, new_id, self.now_ms))
        return self._producer(ticket)

    def state(self, name: str = "x") -> str:
        """The state that DescribeTransactions shows."""
        return str(self.shard.describe(name)["transaction_state"])

    def begun(self, *partitions: tuple[str, int], version: int = 0) -> ProducerEpoch:
        """Return a producer with an open transaction."""
        _, producer_id, epoch = self.init()
        producer = ProducerEpoch(producer_id, epoch)
        assert self.add(producer, *(partitions or (A, B)), version=version) is ErrorCode.NONE
        return producer

    def know(self, name: str, transaction: Transaction) -> None:
        """Write this state of a transactional id to the log, and load a new coordinator from it."""
        self.log.append((encode_key(name), encode_value(transaction)))
        self.take_over()

    # -- coordinator actions --

    def confirm(self, decision: Decision | None = None, partitions: Iterable[tuple[str, int]] = ()) -> None:
        """Confirm the markers of the given partitions, or by default of all partitions of the last decision."""
        decision = decision or self.decided[-1]
        self.carry_out(
            self.shard.markers_written(decision, tuple(partitions) or decision.partitions, self.now_ms)
        )

    def carry_out(self, effects: Effects) -> None:
        assert (effects.token is not None) == bool(effects.records)
        assert effects.records or not effects.committed
        if effects.records:
            self.in_flight.append(effects)
        for ticket, body in effects.replies:
            self._answer(str(ticket), body)
        for key, deadline in effects.timers:
            if deadline is None:
                del self.timers[key]
            else:
                self.timers[key] = deadline
        self.decided += effects.decided
        while self.auto_commit and self.in_flight:
            self.commit_next()

    def commit_next(self) -> None:
        effects = self.in_flight.pop(0)
        self.log += effects.records
        for ticket, body in effects.committed:
            self._answer(str(ticket), body)
        self.carry_out(self.shard.append_committed(effects.token, self.now_ms))

    def fail_next(self, error: ErrorCode) -> None:
        effects = self.in_flight.pop(0)
        self.carry_out(self.shard.append_failed(effects.token, error, self.now_ms))

    def pass_time(self, milliseconds: int) -> None:
        """Advance the clock and fire the timers that become due."""
        end = self.now_ms + milliseconds
        while due := [(at, key) for key, at in self.timers.items() if at <= end]:
            at, key = min(due)
            self.now_ms = max(self.now_ms, at)
            del self.timers[key]
            self.carry_out(self.shard.on_timer(key, self.now_ms))
        self.now_ms = end

    def take_over(self) -> None:
        """Fail over to a new coordinator, which has only the state in the log."""
        self.shard.unload()
        self.in_flight.clear()
        self.timers.clear()
        self.decided.clear()
        self.shard = TransactionShard(self.config)
        for offset, (key, value) in enumerate(self.log):
            self.shard.replay(key, value, offset=offset, timestamp_ms=0)
        self.carry_out(self.shard.loaded(self.now_ms))

    def _ticket(self) -> str:
        self._tickets += 1
        return str(self._tickets)

    def _answer(self, ticket: str, body: Any) -> None:
        assert ticket not in self.answers, f"ticket {ticket} is answered twice"
        self.answers[ticket] = body

    def _producer(self, ticket: str) -> Any:
        body = self.answers.get(ticket)
        return None if body is None else (body["error_code"], body["producer_id"], body["producer_epoch"])
