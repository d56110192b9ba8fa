"""The operator's polls of `/v1/tiers` for brokers on virtual time, which have no HTTP port and need no time for work."""

import asyncio
import weakref

import orjson

from strandline_broker.monitoring.load_report import LoadReporter, estimate_work_s
from strandline_broker.monitoring.reports import TierReport
from strandline_broker.seams.loop_time import LoopTime


class ModelledLoad:
    """Serves the brokers' real reports. Only the busy time is modelled, as `slowdown` times the estimated work."""

    def __init__(self, slowdown):
        self._slowdown = slowdown
        self._states = weakref.WeakKeyDictionary()
        self.latest = {}
        """The load in each broker's last report."""

    def tiers_of(self, broker):
        """Return the document that the broker's HTTP port would serve."""
        now = asyncio.get_running_loop().time()
        reporter, before, counted = self._states.get(broker) or (LoadReporter(), LoopTime(now), {})
        replicas = list(broker.replicas)
        work_s = {(replica.topic_id, replica.index): estimate_work_s(replica) for replica in replicas}
        added_s = sum(max(0.0, total_s - counted.get(key, 0.0)) for key, total_s in work_s.items())
        loop_time = LoopTime(now, before.busy_s + min(now - before.elapsed_s, self._slowdown * added_s))
        self._states[broker] = reporter, loop_time, work_s
        tiers = TierReport(broker.config.broker_id, broker.tiering, broker.disk_watch.pressure.room_bytes)
        tiers.add(replicas)
        reporter.add(replicas)
        document = tiers.body()
        if (load := reporter.finish(loop_time)) is not None:
            document["load"], self.latest[broker.config.broker_id] = load, load["load"]
        return orjson.loads(orjson.dumps(document))
