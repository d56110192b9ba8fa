"""The part of `strandline mirror` that deals with a Mirror object on Kubernetes.

A Mirror copies topics from another cluster. Its topics are read-only until their promotion. For each Mirror, the operator
starts a pod that runs the copier. The user's commands and the copier communicate only through the Mirror object:

- The copier regularly writes a *report* with its lag and problems to the status. `mirror status --name` prints it.
- `mirror promote --name` adds topics to `spec.promote`. The copier promotes them, and its report then says so.

This module has both sides. `serve` is the process in the pod, and `MirrorResource` implements the user's commands.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

import click

from strandline_cli.output import WIDE, confirm, print_object, printable, warn
from strandline_cli.store.opening import open_kubernetes
from strandline_client.kafka.endpoint import Endpoint
from strandline_cluster.model import MIRROR, Object
from strandline_cluster.reports.workers import STALE_AFTER_S
from strandline_cluster.stores.store import ClusterStore, NotFound, StoreError
from strandline_cluster.validation.quantity import parse_time_ms
from strandline_operator.kubernetes.worker_pod import SECRETS_DIRECTORY
from strandline_workers.mirror import resource
from strandline_workers.mirror.copier import Copier
from strandline_workers.mirror.pod import MirrorPod
from strandline_workers.mirror.report import render
from strandline_workers.mirror.spec import MirrorSpec
from strandline_workers.pod import mounted_endpoint, serve_in_pod


@click.command(hidden=True)
@click.option("--name", required=True, help="The Mirror, in the pod's namespace.")
@click.option("--uid", required=True, help="The Mirror's UID.")
@click.option("--cluster-id", required=True, help="The id that the target must have.")
@click.option("--server", help="The target's address, if the Mirror has no Secret for it.")
def serve(name: str, uid: str, cluster_id: str, server: str | None) -> None:
    """Run the copier of a Mirror until SIGTERM. Only the operator starts this command."""
    secrets = Path(SECRETS_DIRECTORY)

    def make_copier(spec: MirrorSpec) -> Copier:
        return Copier(
            spec,
            lambda: mounted_endpoint(secrets, "source"),
            lambda: Endpoint(server) if server else mounted_endpoint(secrets, "target"),
            target_cluster_id=cluster_id,
        )

    serve_in_pod(lambda store: MirrorPod(store, name, uid, make_copier).run())


@dataclass(frozen=True)
class MirrorResource:
    """A Mirror on Kubernetes. The commands use only the API server, so they need no access to either cluster."""

    name: str
    namespace: str | None
    """The Mirror's namespace, or None for that of the kubeconfig's current context."""

    def show(self, output: str) -> None:
        """Print the copier's last report, and whether it is current."""
        _print_status(self._get(), output)

    def promote(
        self, names: Sequence[str], *, force: bool, yes: bool, wait: bool, timeout_s: int | None
    ) -> None:
        """Request the promotion of topics by adding them to `spec.promote`.

        `names` are topics or prefixes of topics, and empty `names` select all topics. `force` gives up the records that
        are not copied yet, so the user must confirm it unless `yes` is set. With `wait`, the call returns only when the
        copier reports the promotion, and raises ClickException after `timeout_s` unless that is None.
        """
        mirror = self._get()
        selectors = resource.selectors_for(mirror, names, force=force)
        if force:
            warn(
                "a forced promotion gives up the records that are not copied yet, and aborts open transactions"
            )
            confirm("Promote?", yes=yes, preview=lambda: _print_status(mirror, WIDE))
        # Kubernetes numbers each version of a spec. The wait below needs this number to recognize reports that were
        # written before the request.
        generation = _with_store(
            self.namespace, lambda store: resource.request_promotion(store, mirror, selectors)
        )
        click.echo(f"mirror/{self.name}: promotion requested in spec.promote")

        def show_reason(reason: str) -> None:
            click.echo(f"waiting: {printable(reason)}", err=True)

        async def wait_until_promoted(store: ClusterStore) -> Object:
            try:
                async with asyncio.timeout(timeout_s):
                    return await resource.wait_for_promotion(
                        store, self.name, generation, selectors, show_reason
                    )
            except TimeoutError:
                raise click.ClickException(
                    f"not promoted within {timeout_s} s; the request applies until you repeat the command with --cancel"
                ) from None

        if wait:
            promoted_mirror = _with_store(self.namespace, wait_until_promoted)
            # Only the copier's report is printed. The operator derives the Mirror's conditions from that report, and
            # may not have updated them yet.
            click.echo(render(resource.report_of(promoted_mirror), partitions=force))

    def cancel(self, names: Sequence[str]) -> None:
        """Withdraw a request by removing its entries from `spec.promote`. A finished promotion is not undone."""
        mirror = self._get()
        _with_store(self.namespace, lambda store: resource.cancel_promotion(store, mirror, names))
        click.echo(
            f"mirror/{self.name}: promotion removed from spec.promote; topics that are promoted by now stay so"
        )

    def _get(self) -> Object:
        return _with_store(self.namespace, lambda store: store.get(MIRROR, self.name))


def _print_status(mirror: Object, output: str) -> None:
    """Print a Mirror's condition Ready, which the operator writes, and the copier's last report."""
    name = mirror["metadata"]["name"]
    status = mirror.get("status") or {}
    report = resource.report_of(mirror)
    # The operator also notices a copier that has stopped reporting. But the operator may be down too, and the
    # conditions are then as old as the report, so this command checks the age itself.
    if report and _age_s(report["observedAt"]) > STALE_AFTER_S:
        warn(f"the copier has not reported since {report['observedAt']}, so the current lag is unknown")
    if print_object(output, status, [f"mirror/{name}"]):
        return
    ready = resource.condition(mirror, "Ready")
    message = ready.get("message", "the operator has not seen this Mirror yet")
    click.echo(printable(f"mirror/{name}: Ready={ready.get('status', 'Unknown')}: {message}"))
    if report:
        click.echo(f"the copier's last report, of {printable(report.get('observedAt', ''))}:")
        click.echo(render(report, partitions=output == WIDE))


def _age_s(timestamp: str) -> float:
    return time.time() - parse_time_ms(timestamp) / 1000


def _with_store[T](namespace: str | None, work: Callable[[ClusterStore], Awaitable[T]]) -> T:
    """Connect to the Kubernetes API server, run `work` in a new event loop, and return its result.

    A missing Mirror and all other errors of the API server raise ClickException.
    """

    async def run() -> T:
        async with open_kubernetes(namespace) as store:
            try:
                return await work(store)
            except NotFound as error:
                advice = "list them with: kubectl get mirrors.strandline.io --all-namespaces"
                raise click.ClickException(f"{error} in namespace {store.namespace}; {advice}") from None

    try:
        return asyncio.run(run())
    except StoreError as error:
        raise click.ClickException(str(error)) from None
