"""`strandline dev` with the operator's metrics: `python -m tests.alerts.supervisor PORT RESTORE_DELAY_S dev ...`.

`dev` runs the operator's controllers but serves no metrics, so this attaches the operator's registry and HTTP server to
them. `RESTORE_DELAY_S` makes a restore take that much longer, as a large bucket would.
"""

import asyncio
import sys
from dataclasses import replace
from functools import partial

from strandline_backup.restore.runner import run_restore
from strandline_cli.dev import restore, session
from strandline_cli.main import main
from strandline_operator.controller.runtime.manager import build_controllers
from strandline_operator.monitoring import http
from strandline_operator.monitoring.metrics import CONTROLLER_LOOP, OperatorMetrics

NAMESPACE = "default"


def build_with_metrics(port, cluster, environment):
    metrics = OperatorMetrics()
    metrics.leader.set(1)
    metrics.add_cluster(NAMESPACE, cluster)
    environment = environment._replace(
        hooks=replace(
            environment.hooks, on_pass=partial(metrics.record_pass, NAMESPACE, cluster, CONTROLLER_LOOP)
        ),
        on_users=partial(metrics.track_users, NAMESPACE, cluster),
    )
    controller, tasks = build_controllers(cluster, environment)
    metrics.track_brokers(NAMESPACE, cluster, controller)

    async def serve():
        async with http.serve(f"http://127.0.0.1:{port}/healthz", metrics.registry, lambda: True):
            await asyncio.Event().wait()

    return controller, {**tasks, "metrics": serve}


async def restore_late(delay_s, *arguments):
    await asyncio.sleep(delay_s)
    await run_restore(*arguments)


if __name__ == "__main__":
    session.build_controllers = partial(build_with_metrics, int(sys.argv.pop(1)))
    restore.run_restore = partial(restore_late, float(sys.argv.pop(1)))
    main()
