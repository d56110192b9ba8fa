"""Builds the controllers of one Cluster. Kopf's daemon and `strandline dev` both run exactly this set.

The operator and the development command differ only in the `Environment` that they pass to `build_controllers`. The
result is a set of tasks: the Cluster's main controller, the controller of its Users, and three pollers that query the
brokers over HTTP.
"""

import random
import time
from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import Any, NamedTuple

from strandline_cluster.model import BrokerLease, Cluster, Endpoint
from strandline_cluster.stores.store import ClusterStore
from strandline_operator.controller.runtime import tier_poller
from strandline_operator.controller.runtime.broker_http import BrokerHttp
from strandline_operator.controller.runtime.broker_probe import http_probe
from strandline_operator.controller.runtime.checked_clock import CheckedClock
from strandline_operator.controller.runtime.health_poller import HealthPoller
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.lease_monitor import Observation
from strandline_operator.controller.runtime.loop import Controller
from strandline_operator.controller.runtime.record_checks import RecordChecker
from strandline_operator.controller.users.controller import UserController
from strandline_operator.controller.users.user_passwords import Connection, Passwords

Tasks = dict[str, Callable[[], Coroutine[Any, Any, None]]]


class Environment(NamedTuple):
    """What differs between Kubernetes and `strandline dev`."""

    # The objects in the Cluster's namespace.
    store: ClusterStore
    # `build_controllers` adds `confine` and `probe`.
    hooks: Hooks
    # Gives access to the passwords of Users.
    passwords: Passwords
    # Returns how a User's clients connect to the Cluster.
    connection: Callable[[Cluster], Connection | None]
    # Returns a broker's HTTP endpoint, or None if it has none.
    http_endpoint: Callable[[BrokerLease], Endpoint | None]
    # The default of `auto.create.topics.enable` for a new cluster.
    auto_create_topics: bool
    monotonic: Callable[[], float] = time.monotonic
    # The time between two polls of the topics' sizes.
    poll_interval_s: float = tier_poller.INTERVAL_S
    # What this process saw of the brokers' Leases while it was a standby.
    observed: Observation | None = None
    # Receives the controller of Users as soon as it is built.
    on_users: Callable[[UserController], None] = lambda _: None
    # Whether the bucket is known to have nothing to restore. The operator reads no bucket, so it never knows.
    is_bucket_empty: bool = False
    # How long clients may resolve a restarted broker's name to an old address. It is 0 if addresses never change.
    address_wait_s: float = 0.0
    # The process's clock, if there is an API server against which to check it.
    clock: CheckedClock | None = None


def build_controllers(cluster: str, env: Environment) -> tuple[Controller, Tasks]:
    """Return the Cluster's controller, and the tasks to run by name. Each task runs until it is cancelled."""
    store = env.store
    now_ms = machine_time_ms if env.clock is None else env.clock.now_ms
    rng = random.SystemRandom()
    users = UserController(
        store,
        cluster,
        env.passwords,
        env.connection,
        now_ms=now_ms,
        rng=rng,
        open_store=env.hooks.open_store,
        dismiss=env.hooks.dismiss,
        notify=env.hooks.notify,
    )
    env.on_users(users)
    controller = Controller(
        store,
        cluster,
        monotonic=env.monotonic,
        now_ms=now_ms,
        hooks=replace(env.hooks, confine=users.confine, probe=http_probe(env.http_endpoint)),
        auto_create_topics=env.auto_create_topics,
        observed=env.observed,
        is_bucket_empty=env.is_bucket_empty,
        has_users=True,
        address_wait_s=env.address_wait_s,
        clock=env.clock,
    )
    users.follow_recoveries(controller.view, controller.reports.set_user_differences)
    users.report_administrator = controller.reports.set_administrator_problem
    fetch = BrokerHttp(env.http_endpoint).fetch
    poller = tier_poller.TierPoller(controller, fetch, interval_s=env.poll_interval_s, rng=rng)
    tasks: Tasks = {
        "controller": controller.run,
        "tiers": poller.run,
        "users": users.run,
        "health": HealthPoller(controller, fetch, env.monotonic).run,
        "records": RecordChecker(controller, fetch, controller.now_ms).run,
    }
    return controller, tasks


def machine_time_ms() -> int:
    """Return the unchecked wall clock."""
    return time.time_ns() // 1_000_000
