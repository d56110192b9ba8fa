"""The broker's event loop behaves like asyncio's own. No test waits: every event is ready before the loop runs."""

import asyncio
import signal
import socket
import threading
from contextlib import closing
from pathlib import Path

import pytest

from strandline_broker.seams import system
from strandline_broker.seams.event_loop import _FIRST_UNTESTED_PYTHON, BrokerLoop, new_event_loop
from strandline_broker.seams.local_network import LocalStream
from strandline_broker.seams.loop_time import TimedSelector

pytestmark = pytest.mark.skipif(
    not (system.epoll and system.eventfd), reason="the broker's own loop needs epoll and eventfd"
)


@pytest.fixture(params=[BrokerLoop, asyncio.SelectorEventLoop])
def loop(request):
    with closing(request.param(TimedSelector())) as loop:
        yield loop


@pytest.fixture
def pair():
    left, right = socket.socketpair()
    with left, right:
        left.settimeout(0)
        right.settimeout(0)
        yield left, right


def test_brokers_use_their_own_loop_on_the_version_of_the_image():
    version = (Path(__file__).parents[4] / ".python-version").read_text()
    assert tuple(map(int, version.split("."))) < _FIRST_UNTESTED_PYTHON
    with closing(new_event_loop(TimedSelector())) as loop:
        assert isinstance(loop, BrokerLoop)


def run_one_pass(loop):
    loop.call_soon(loop.stop)
    loop.run_forever()


def test_callbacks_run_before_readers_and_readers_before_timers(loop, pair):
    calls = []

    def read():
        calls.append(pair[0].recv(9))
        loop.call_soon(calls.append, "next pass")

    pair[1].send(b"reader")
    loop.add_reader(pair[0], read)
    loop.call_at(2, calls.append, "second timer")
    loop.call_at(1, calls.append, "first timer")
    loop.call_at(0, calls.append, "cancelled timer").cancel()
    loop.call_soon(calls.append, "callback")
    loop.call_soon(calls.append, "cancelled callback").cancel()
    run_one_pass(loop)
    assert calls == ["callback", b"reader", "first timer", "second timer"]
    run_one_pass(loop)
    assert calls[4:] == ["next pass"]


def test_a_reader_that_is_removed_within_a_pass_is_not_called(loop, pair):
    calls = []

    def remove_both():
        calls.append("read")
        for end in pair:
            loop.remove_reader(end.fileno())

    for end in pair:
        end.send(b"x")
        loop.add_reader(end, remove_both)
    run_one_pass(loop)
    assert calls == ["read"]


def test_a_replaced_reader_and_a_writer_share_a_socket(loop, pair):
    calls = []
    pair[1].send(b"x")
    loop.add_reader(pair[0], lambda: calls.append("former"))
    loop.add_reader(pair[0], calls.append, "reader")
    run_one_pass(loop)
    loop.add_writer(pair[0], calls.append, "writer")
    run_one_pass(loop)
    assert calls == ["reader", "reader", "writer"]


def test_a_hang_up_wakes_the_reader(loop, pair):
    calls = []
    loop.add_reader(pair[0], lambda: calls.append(pair[0].recv(1)))
    pair[1].close()
    run_one_pass(loop)
    assert calls == [b""]


def test_a_failing_reader_is_reported_and_does_not_stop_the_loop(loop, pair):
    errors = []
    loop.set_exception_handler(lambda _, context: errors.append(type(context["exception"])))
    pair[1].send(b"x")
    loop.add_reader(pair[0], lambda: 1 / 0)
    run_one_pass(loop)
    assert errors == [ZeroDivisionError]


def test_a_timer_can_cancel_another_that_is_due_and_cannot_starve_the_loop(loop):
    calls = []

    def again():
        calls.append("again")
        other.cancel()
        loop.call_at(0, again)

    loop.call_at(0, again)
    other = loop.call_at(1, calls.append, "other")
    run_one_pass(loop)
    assert calls == ["again"]


def test_a_thread_a_signal_and_a_transport_wake_a_loop_whose_only_timer_is_far_away(loop, pair):
    async def main():
        loop.call_later(1e9, print)
        signalled = asyncio.Event()
        loop.add_signal_handler(signal.SIGUSR2, signalled.set)
        assert await loop.run_in_executor(None, threading.get_ident) != threading.get_ident()
        signal.raise_signal(signal.SIGUSR2)
        await signalled.wait()
        reader, writer = await asyncio.open_connection(sock=pair[0])
        pair[1].send(b"line\n")
        assert await reader.readline() == b"line\n"
        writer.close()
        await writer.wait_closed()

    loop.run_until_complete(main())


def test_a_closed_loop_rejects_work(loop):
    loop.close()
    for schedule in (loop.call_soon, loop.call_soon_threadsafe, lambda call: loop.call_later(1, call)):
        with pytest.raises(RuntimeError, match="closed"):
            schedule(print)


def test_cancelled_timers_do_not_accumulate():
    with closing(BrokerLoop(TimedSelector())) as loop:
        calls = []
        loop.call_at(1, calls.append, "kept")
        for _ in range(1000):
            loop.call_later(1e6, print).cancel()
        timers = loop._scheduler.timers
        assert len(timers) <= 102
        run_one_pass(loop)
        run_one_pass(loop)
        assert (calls, len(timers), timers.cancelled_count) == (["kept"], 0, 0)


def test_only_a_wait_with_a_deadline_ahead_is_idle_time(tmp_path):
    times = iter([100.0, 101.0, 102.0, 105.0, 110.0])
    with TimedSelector(lambda: next(times), str(tmp_path / "missing")) as selector:
        assert selector.poller.wait(0.0) == ([], 101.0)
        assert selector.poller.wait(102.000001) == ([], 105.0)
        assert selector.measure() == (10.0, 7.0)


@pytest.mark.parametrize("meanwhile", ["nothing", "write", "hang-up"])
@pytest.mark.parametrize("next_reader", ["first", "second"])
def test_a_stream_without_a_reader_gets_no_events_until_it_has_one_again(loop, pair, meanwhile, next_reader):
    calls = []
    readers = {"first": lambda: calls.append("first"), "second": lambda: calls.append("second")}
    with closing(LocalStream(pair[0], ("peer", 1), loop)) as stream:
        pair[1].send(b"data")
        stream.set_reader(readers["first"])
        stream.set_reader(None)
        if meanwhile == "write":
            stream.set_writer(lambda: calls.append("writer") or stream.set_writer(None))
        elif meanwhile == "hang-up":
            pair[1].close()
        run_one_pass(loop)
        assert not loop._selector.select(0), "the loop must not spin"
        stream.set_reader(readers[next_reader])
        run_one_pass(loop)
        assert calls == ["writer"] * (meanwhile == "write") + [next_reader]
        stream.set_reader(None)
        fd = pair[0].fileno()
    assert fd not in loop._selector.get_map()
