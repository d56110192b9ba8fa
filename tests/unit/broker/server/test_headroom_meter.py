"""A broker's recent busy share and sync time."""

from strandline_broker.monitoring.overview import Share
from strandline_broker.net.metrics import Durations
from strandline_broker.seams.loop_time import LoopTime
from strandline_broker.server.slowness.headroom_meter import HeadroomMeter
from strandline_cluster.reports.headroom import WINDOW_S, Headroom


def test_the_averages_start_unknown_and_forget_an_earlier_load():
    times, syncs = [LoopTime(100, 90)], Durations()
    meter = HeadroomMeter(lambda: times[-1], syncs)

    def work(seconds: int, busy_share: float) -> None:
        for _ in range(seconds):
            meter.tick()
            times.append(LoopTime(times[-1].elapsed_s + 1, times[-1].busy_s + busy_share))

    assert meter.read() == (None, None)
    meter.tick()
    assert meter.read() == (None, None)
    syncs.add(0.002)
    syncs.add(0.004)
    work(5, 0.8)
    assert meter.read() == (0.8, 3.0)
    work(WINDOW_S, 0.1)
    assert meter.read() == (0.1, None)


def test_zero_and_unknown_stay_apart_in_every_form():
    headroom = Headroom(0.0, None)
    assert Headroom.from_configs(headroom.to_configs()) == headroom
    assert Share.from_json(Share(headroom=headroom).to_json()).headroom == headroom
