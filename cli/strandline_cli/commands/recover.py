"""`strandline recover`: shows and makes the decisions that a cluster needs after a restore from an older backup.

After such a restore, the cluster's metadata and its brokers' volumes can disagree about the history of a partition. If
resolving that could lose records, the cluster waits for its administrator. Such a situation is an incident. The
status of the Cluster or of a Topic names and describes it.

The administrator decides with one of two annotations on the Cluster, and each incident waits for a particular one:

    option                  annotation                 meaning
    --accept INCIDENT       ANNOTATION_ACCEPT          accept the consequences that the status describes
    --from INCIDENT/BROKER  ANNOTATION_RECOVER_FROM    continue with the history of this broker, the donor

This command only checks that the incident is open and writes the annotation. The cluster acts on it afterwards.
"""

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

import click

from strandline_cli.store.incidents import Incident, awaited_actions, incidents_of
from strandline_cli.store.opening import dir_option, open_cluster_store
from strandline_client.text import safe
from strandline_cluster.model import ANNOTATION_ACCEPT, ANNOTATION_RECOVER_FROM, CLUSTER, TOPIC, Object
from strandline_cluster.stores.patches import swap_annotation
from strandline_cluster.stores.store import ClusterStore, StoreError


@dataclass(frozen=True, slots=True)
class _Decision:
    """The incident to resolve, and the value that its annotation gets."""

    incident: Incident
    value: str
    """The name of the incident for --accept, or "INCIDENT/BROKER" for --from."""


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
@dir_option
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
    decision = _parse_decision(accepted, donor)

    async def run() -> None:
        async with open_cluster_store(data_dir, cluster_name, namespace) as (store, name):
            cluster = await store.get(CLUSTER, name)
            incidents = await _read_incidents(store, cluster)
            if decision is None:
                click.echo(safe("\n".join(awaited_actions(incidents))) or "no incident waits for a decision")
            else:
                await _submit(decision, store, cluster, incidents)

    try:
        asyncio.run(run())
    except StoreError as error:
        raise click.ClickException(f"cannot read or annotate the Cluster: {error}") from error


def _parse_decision(accepted: str | None, donor: str | None) -> _Decision | None:
    """Return the decision of --accept or --from, or None if neither is given. Raises UsageError."""
    if accepted is not None and donor is not None:
        raise click.UsageError("use either --accept or --from")
    if accepted is not None:
        name = accepted.strip().lower()
        return _Decision(Incident(ANNOTATION_ACCEPT, name), value=name)
    if donor is not None:
        name, _, broker_id = donor.strip().lower().partition("/")
        if not broker_id.isdecimal():
            raise click.UsageError("--from needs an incident and a broker id, as in INCIDENT/0")
        return _Decision(Incident(ANNOTATION_RECOVER_FROM, name), value=f"{name}/{broker_id}")
    return None


async def _read_incidents(store: ClusterStore, cluster: Object) -> dict[Incident, str]:
    """Return the open incidents of a Cluster and its Topics, each with its description."""
    all_topics, _ = await store.list(TOPIC)
    cluster_name = cluster["metadata"]["name"]
    topics = [topic for topic in all_topics if topic["spec"]["clusterRef"]["name"] == cluster_name]
    statuses = [resource.get("status") or {} for resource in (*topics, cluster)]
    return incidents_of(*statuses)


async def _submit(
    decision: _Decision, store: ClusterStore, cluster: Object, incidents: Mapping[Incident, str]
) -> None:
    """Show the consequences of a decision, and write it to the Cluster."""
    value = _annotation_value(decision, cluster, incidents)
    annotation = decision.incident.annotation
    click.echo(safe(incidents[decision.incident]), err=True)
    await swap_annotation(store, CLUSTER, cluster, annotation, value)
    click.echo(f"cluster/{cluster['metadata']['name']} annotated with {annotation}={value}")


def _annotation_value(decision: _Decision, cluster: Object, incidents: Mapping[Incident, str]) -> str:
    """Return the annotation's new value. Raises ClickException if the incident is not open."""
    if decision.incident not in incidents:
        raise click.ClickException(
            f'no incident "{decision.incident.name}" waits for this decision; `strandline recover` lists them'
        )
    if decision.incident.annotation != ANNOTATION_ACCEPT:
        return decision.value
    # This annotation is a list. An incident that was accepted earlier must stay in it while it is open, because the
    # cluster has not acted on it yet. The names of incidents that have ended are dropped.
    annotations = cluster["metadata"].get("annotations") or {}
    accepted_names = annotations.get(ANNOTATION_ACCEPT, "").lower().replace(",", " ").split()
    still_open = {name for name in accepted_names if Incident(ANNOTATION_ACCEPT, name) in incidents}
    return ",".join(sorted(still_open | {decision.value}))
