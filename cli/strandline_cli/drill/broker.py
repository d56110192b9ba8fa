"""Runs a broker on the drill's copy, with the controller and the process handling of `strandline dev`.

The broker serves production records. It therefore listens only on the loopback interface, accepts only a user with a
random password, and has no HTTP port and no console. It is never told where the source is.
"""

import asyncio
import contextlib
import json
import os
import secrets
import select
import signal
from collections.abc import AsyncIterator, Iterator
from typing import Any, Final

from strandline_backup.drill.scratch import CLUSTER_NAME
from strandline_broker.tasks import Tasks
from strandline_cli.dev import SUPERVISOR_VARIABLE
from strandline_cli.dev.processes import NO_DISK_PRESSURE, BrokerProcess, broker_command
from strandline_cli.store.bucket import BucketChoice
from strandline_cli.store.layout import INTERNAL_LISTENER, DataDir, LayoutError, choose_ports
from strandline_cli.store.passwords import FolderPasswords
from strandline_client.errors import CommandError
from strandline_client.kafka.apis import ALL_APIS
from strandline_client.kafka.cluster import Cluster
from strandline_client.kafka.connections import Connections
from strandline_client.kafka.endpoint import Endpoint
from strandline_client.kafka.requests.quotas import set_limits
from strandline_client.kafka.retry import retry
from strandline_client.reading.protocol_source import RETRIES
from strandline_cluster.model import CLUSTER, NO_LEADER, BrokerPhase, new_object
from strandline_cluster.reports.wording import first_names
from strandline_cluster.stores.store import ClusterStore
from strandline_cluster.views.view import ClusterView
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.manager import Environment, build_controllers

_BROKER_ID: Final = 0
_HOST: Final = "127.0.0.1"
_USER: Final = "strandline-drill"
_POLL_S: Final = 0.1
_UNLIMITED_QUOTAS: Final = {"consumer_byte_rate": 1e12, "request_percentage": 1e6}
_CLUSTER_SPEC: Final[dict[str, Any]] = {
    "replicas": 1,
    "kafkaAdmin": "All",
    "deletionPolicy": "Retain",
    "authorization": {"type": "simple", "superUsers": [_USER]},
    "tiering": {"bucket": "scratch"},  # Only the broker's own setting locates the bucket.
}
_FIXED_SETTINGS: Final = (
    f"broker_id={_BROKER_ID}",
    f"cluster_name={CLUSTER_NAME}",
    f"inter_broker_listener_name={INTERNAL_LISTENER}",
    "inter_broker_encryption=false",
    "http_port=-1",
    # Compaction would remove promised records. Retention is off because the cluster is marked as temporary.
    "log_cleaner_enable=false",
    "tiering_restore_point_interval_ms=0",
    # Each record is read once, and no client writes.
    "tiering_cache_disk_bytes=0",
    "journal_bytes=0",
    # If the drill is killed, the broker gets SIGTERM and has no successor to wait for.
    "shutdown_timeout_ms=1000",
    *NO_DISK_PRESSURE,
)


class DrillBroker:
    """A started broker. `endpoint` has its address and the password."""

    def __init__(self, process: BrokerProcess, view: ClusterView, password: str) -> None:
        self._process = process
        self._view = view
        settings = {
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.username": _USER,
            "sasl.password": password,
        }
        self.endpoint = Endpoint(process.address, settings)

    async def wait_until_serving(self, timeout_s: float) -> None:
        """Wait until the broker leads every restored partition. Raises CommandError."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        while awaited := self._awaited():
            self.check_running()
            if loop.time() > deadline:
                raise self._failure(f"still waits for {first_names(awaited)} after {timeout_s:.0f} s")
            await asyncio.sleep(_POLL_S)

    def check_running(self) -> None:
        """Raise CommandError if the process has exited."""
        has_exited, _, _ = select.select([self._process.exit_fd], [], [], 0)
        if has_exited:
            raise self._failure(f"has exited with status {self._process.reap()}; check the memory limit")

    async def lift_quotas(self, connections: Connections) -> None:
        """Exempt the drill's user from the restored default quotas. Raises RequestError."""
        cluster = Cluster(connections, ALL_APIS)
        await retry(cluster, RETRIES, lambda: set_limits(cluster, {"user": _USER}, _UNLIMITED_QUOTAS))

    def _awaited(self) -> list[str]:
        lease = self._view.leases.get(_BROKER_ID)
        if lease is None or lease.state is not BrokerPhase.RUNNING:
            return ["its start"]
        return [
            f"topic {partition_set.topic_name}"
            for partition_set in self._view.partition_sets()
            if not partition_set.deleting
            and any(state.recovering or state.leader == NO_LEADER for state in partition_set.partitions)
        ]

    def _failure(self, what: str) -> CommandError:
        log = self._process.data_dir.log_tail(_BROKER_ID)
        return CommandError(f"the temporary broker {what}. Its log ends with:\n{log}")


@contextlib.asynccontextmanager
async def running_broker(
    layout: DataDir, scratch: BucketChoice, store: ClusterStore
) -> AsyncIterator[DrillBroker]:
    """Run the cluster that was restored into `store` and `scratch`. Raises CommandError, OSError, StoreError."""
    await store.create(CLUSTER, new_object(CLUSTER, CLUSTER_NAME, _CLUSTER_SPEC))
    environment = Environment(
        store,
        hooks=Hooks(notify=lambda _: None),
        passwords=FolderPasswords(layout.users_dir),
        connection=lambda _: None,
        http_endpoint=lambda _: None,
        auto_create_topics=False,
    )
    controller, work = build_controllers(CLUSTER_NAME, environment)
    password = secrets.token_hex()
    tasks = Tasks(asyncio.get_running_loop())
    with _running_process(layout, scratch, password) as process:
        controller.reports.set_present([_BROKER_ID])
        tasks.keep(work["controller"])
        try:
            yield DrillBroker(process, controller.view, password)
        finally:
            await tasks.cancel()


@contextlib.contextmanager
def _running_process(layout: DataDir, scratch: BucketChoice, password: str) -> Iterator[BrokerProcess]:
    users_file = layout.path / "users.json"
    users_file.touch(mode=0o600)
    users_file.write_text(json.dumps({"users": {_USER: {"password": password}}}))
    reserved_ports: dict[int, contextlib.ExitStack] = {}
    try:
        layout.ensure_token()
        ((port, _),) = choose_ports(_HOST, 0, 1, reserved=reserved_ports)
    except LayoutError as error:
        raise CommandError(f"{error}; check the free space in {layout.path.parent.parent}") from error
    settings = [
        *_FIXED_SETTINGS,
        *_bucket_settings(scratch),
        f"data_dir={layout.broker_dir(_BROKER_ID) / 'data'}",
        f"store=sqlite:{layout.store_file}",
        f"listeners=SASL_PLAINTEXT://{_HOST}:{port},{INTERNAL_LISTENER}://{_HOST}:0",
        f"inter_broker_token_file={layout.token_file}",
        f"sasl_users_file={users_file}",
    ]
    # A broker reads its settings from these variables, which here describe the source.
    variables = {name: value for name, value in os.environ.items() if not name.startswith("STRANDLINE_")}
    variables[SUPERVISOR_VARIABLE] = str(os.getpid())
    process = BrokerProcess(_BROKER_ID, broker_command(settings), layout, variables, f"{_HOST}:{port}")
    try:
        process.start()
        yield process
    finally:
        if process.pid is not None:
            process.signal(signal.SIGKILL)  # Its data is about to be deleted.
            process.reap()
        for sockets in reserved_ports.values():
            sockets.close()


def _bucket_settings(scratch: BucketChoice) -> list[str]:
    values = {
        "bucket": scratch.location.bucket,
        "endpoint_url": scratch.endpoint_url,
        "region": scratch.region,
        "path_style": scratch.path_style,
        "ca_file": scratch.ca_file,
        "credentials_directory": scratch.credentials_directory,
        "encryption_type": scratch.encryption.type if scratch.encryption else None,
        "encryption_key_id": scratch.encryption.key_id if scratch.encryption else None,
    }
    return [f"tiering_{name}={value}" for name, value in values.items() if value]
