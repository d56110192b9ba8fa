"""`strandline recover`: the administrator's decisions after a restore from an older backup."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Mapping
from pathlib import Path

import click

from strandline_cli.store.incidents import Incident, awaited_actions, incidents_of
from strandline_cli.store.layout import CLUSTER_NAME, DEFAULT_DATA_DIR, open_store
from strandline_cli.text import safe
from strandline_cluster.model import ANNOTATION_ACCEPT, ANNOTATION_RECOVER_FROM, CLUSTER, TOPIC, Object
from strandline_cluster.patches import swap_annotation
from strandline_cluster.store import ClusterStore, StoreError


@click.command()
@click.option(
    "--accept", "accepted", metavar="INCIDENT", help="Accept the consequences that the status describes."
)
@click.option(
    "--from",
    "donor",
    metavar="INCIDENT/BROKER",
    help="Continue with this broker's history. Records that only other brokers have may be lost.",
)
@click.option(
    "--data-dir",
    "--dir",
    "data_dir",
    type=click.Path(file_okay=False, path_type=Path),
    default=DEFAULT_DATA_DIR,
    show_default=True,
    help="Data directory of `strandline dev`.",
)
@click.option("--cluster-name", metavar="NAME", help="Use this Cluster in Kubernetes instead of --data-dir.")
@click.option("--namespace", "-n", metavar="NAME", help="Namespace of the Cluster; default: the current one.")
def recover(
    accepted: str | None, donor: str | None, data_dir: Path, cluster_name: str | None, namespace: str | None
) -> None:
    """Show or make the decisions that a cluster waits for after a restore from an older backup.

    Without --accept and --from, this lists the open incidents and changes nothing. Both options can delete records, so read
    that list first.
    """
    if namespace is not None and cluster_name is None:
        raise click.UsageError("Kubernetes needs --cluster-name")
    if accepted is not None and donor is not None:
        raise click.UsageError("use either --accept or --from")
    if donor is not None and not donor.strip().partition("/")[2].isdecimal():
        raise click.UsageError("--from needs an incident and a broker id, as in INCIDENT/0")

    async def run() -> None:
        async with _open(data_dir, cluster_name, namespace) as (store, name):
            cluster = await store.get(CLUSTER, name)
            topics = [
                obj for obj in (await store.list(TOPIC))[0] if obj["spec"]["clusterRef"]["name"] == name
            ]
            incidents = incidents_of(*(obj.get("status") or {} for obj in (*topics, cluster)))
            if accepted is not None:
                await _decide(store, cluster, incidents, ANNOTATION_ACCEPT, accepted.strip().lower())
            elif donor is not None:
                await _decide(store, cluster, incidents, ANNOTATION_RECOVER_FROM, donor.strip().lower())
            else:
                click.echo(safe("\n".join(awaited_actions(incidents))) or "no incident waits for a decision")

    try:
        asyncio.run(run())
    except StoreError as error:
        raise click.ClickException(f"cannot read or annotate the Cluster: {error}") from error


async def _decide(
    store: ClusterStore, cluster: Object, incidents: Mapping[Incident, str], annotation: str, value: str
) -> None:
    incident = Incident(
        annotation, value.partition("/")[0] if annotation == ANNOTATION_RECOVER_FROM else value
    )
    if incident not in incidents:
        raise click.ClickException(
            f'no incident "{incident.name}" waits for this decision; `strandline recover` lists them'
        )
    click.echo(safe(incidents[incident]), err=True)
    if annotation == ANNOTATION_ACCEPT:
        # An earlier acceptance stays until it has taken effect.
        earlier = (
            (cluster["metadata"].get("annotations") or {})
            .get(annotation, "")
            .lower()
            .replace(",", " ")
            .split()
        )
        value = ",".join(
            sorted({value, *(name for name in earlier if Incident(annotation, name) in incidents)})
        )
    await swap_annotation(store, CLUSTER, cluster, annotation, value)
    click.echo(f"cluster/{cluster['metadata']['name']} annotated with {annotation}={value}")


@contextlib.asynccontextmanager
async def _open(
    data_dir: Path, cluster_name: str | None, namespace: str | None
) -> AsyncIterator[tuple[ClusterStore, str]]:
    if cluster_name is None:
        async with open_store(data_dir) as local:
            yield local, await local.cluster_name(CLUSTER_NAME)
        return
    from strandline_cluster.kubernetes_store import open_kubernetes_store

    store = await open_kubernetes_store(namespace)
    try:
        yield store, cluster_name
    finally:
        await store.close()
