"""Broker processes and a controller that use a real Kubernetes API server."""

import asyncio
import contextlib
import os
import secrets
import signal
import sys
import time
from collections.abc import AsyncIterator
from pathlib import Path

from strandline_cluster.stores.kubernetes_store import KubernetesStore
from strandline_cluster.views.view import ClusterView
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.loop import Controller


def settings_of(broker_id: int, folder: Path, namespace: str) -> list[str]:
    return [
        f"broker_id={broker_id}",
        "cluster_name=dev",
        f"data_dir={folder / f'broker-{broker_id}'}",
        "store=kubernetes",
        "cluster_name=dev",
        f"namespace={namespace}",
        "listeners=PLAINTEXT://127.0.0.1:0,INTERNAL://127.0.0.1:0",
        "listener_security_protocol_map=INTERNAL:PLAINTEXT",
        "inter_broker_listener_name=INTERNAL",
        f"inter_broker_token_file={folder / 'token'}",
        "http_port=-1",
    ]


class Processes:
    """Broker processes by id."""

    def __init__(self, folder: Path, namespace: str, kubeconfig: str) -> None:
        (folder / "token").write_text(secrets.token_urlsafe(48))
        self._folder, self._namespace = folder, namespace
        self._environment = {**os.environ, "KUBECONFIG": kubeconfig}
        self._environment.pop("KUBERNETES_SERVICE_HOST", None)
        self.running: dict[int, asyncio.subprocess.Process] = {}

    async def start(self, broker_id: int, **others: str) -> None:
        settings = [
            setting
            for setting in settings_of(broker_id, self._folder, self._namespace)
            if setting.partition("=")[0] not in others
        ]
        settings += [f"{key}={text}" for key, text in others.items()]
        arguments = [argument for setting in settings for argument in ("--set", setting)]
        with (self._folder / f"broker-{broker_id}.log").open("ab") as log:
            self.running[broker_id] = await asyncio.create_subprocess_exec(
                sys.executable, "-m", "strandline_cli", "broker", *arguments,
                stdout=log, stderr=log, env=self._environment,
            )  # fmt: skip

    async def stop(self, broker_id: int, number: int) -> int:
        process = self.running.pop(broker_id)
        process.send_signal(number)
        return await process.wait()

    async def stop_all(self) -> None:
        for broker_id in tuple(self.running):
            await self.stop(broker_id, signal.SIGKILL)


@contextlib.asynccontextmanager
async def controlled(store: KubernetesStore, cluster: str = "dev") -> AsyncIterator[ClusterView]:
    controller = Controller(
        store,
        cluster,
        monotonic=time.monotonic,
        now_ms=lambda: time.time_ns() // 1_000_000,
        hooks=Hooks(notify=lambda notice: None),
    )
    task = asyncio.create_task(controller.run())
    try:
        yield controller.view
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
