"""`strandline clients`, which lists who uses the cluster, and `topics list --idle`, which lists unused topics."""

from collections.abc import Sequence

import click

from strandline_broker.clients.history import RETENTION_MS
from strandline_broker.clients.report import find_idle, observed_since_ms
from strandline_cli.client.admin import protocol_admin
from strandline_cli.client.admin.clients import PERMISSION, ClusterClients, read_clients
from strandline_cli.client.completion import names_of
from strandline_cli.client.connection import Target
from strandline_cli.client.lookups import find_topic
from strandline_cli.client.name_arguments import check_name
from strandline_cli.client.options import cluster_options
from strandline_cli.commands.client_table import print_rows
from strandline_cli.output import WIDE, output_option, plural, print_object, print_table, warn
from strandline_client.text import note, short_age
from strandline_cluster.validation.quantity import format_time, parse_duration_ms


@click.command()
@click.option("-t", "--topic", shell_complete=names_of("topics"), help="Show only the clients of this topic.")
@click.option("--listener", metavar="NAME", help="Show only the clients of this listener.")
@output_option
@cluster_options
def clients(topic: str | None, listener: str | None, output: str, target: Target) -> None:
    """List who has used the cluster in the last 90 days, the busiest first.

    Clients report their own ids and software, and an address may be a proxy's. If a broker does not report its clients,
    the command lists those of the other brokers, and fails.
    """
    check_name("topic", topic)
    cluster = _read(target, [topic] if topic else [])
    rows = cluster.rows()
    if listener is not None:
        rows = [row for row in rows if row.client.listener == listener.upper()]
        if not rows:
            _require_listener(cluster, listener)
    reports = cluster.reports.values()
    kept_since_ms = max(report.facts.now_ms for report in reports) - RETENTION_MS
    since = format_time(max(observed_since_ms(reports), kept_since_ms))
    document = {"items": [row.to_json() for row in rows], "completeSince": None if cluster.problem else since}
    principals = dict.fromkeys(row.client.principal for row in rows if not row.client.is_overflow)
    if not print_object(output, document, principals) and rows:
        print_rows(rows, is_wide=output == WIDE)
    if cluster.problem is not None:
        raise click.ClickException(f"further clients are unknown: {cluster.problem}")
    if cluster.is_restricted and topic is None:
        warn(
            "you see only the clients of topics that you may delete; all clients need Describe on the cluster"
        )
    note(f"the list is complete since {since}" if rows else f"no clients since {since}")


def _read(target: Target, names: Sequence[str]) -> ClusterClients:
    """Return the reports about these topics, or about all. Raises ClickException unless they cover the topics."""
    with protocol_admin.connect(target) as protocol:
        cluster = read_clients(protocol, names)
    if not cluster.reports:
        raise click.ClickException(f"the clients are unknown: {cluster.problem}")
    for name in names:
        if not cluster.has_topic(name):
            find_topic(target.admin(), name)
            if cluster.is_restricted:
                raise click.ClickException(f"the clients of topic {name} need {PERMISSION}")
    return cluster


def _require_listener(cluster: ClusterClients, name: str) -> None:
    """Raise ClickException for an unknown listener, because a mistyped name would look like an unused listener."""
    if cluster.is_restricted:
        warn(f"listener {name} may not exist; checking its name needs Describe on the cluster")
        return
    known = sorted({listener for report in cluster.reports.values() for listener in report.facts.listeners})
    if name.upper() not in known:
        raise click.ClickException(f"there is no listener {name}; the brokers have {', '.join(known)}")


def list_idle_topics(target: Target, names: Sequence[str], period: str, output: str) -> None:
    """Print the topics that no client has used for `period`, and count those for which that is unknown."""
    try:
        period_ms = parse_duration_ms(period)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--idle") from None
    cluster = _read(target, names)
    if cluster.problem is not None:
        raise click.ClickException(f"it is unknown which topics are idle: {cluster.problem}")
    reports = cluster.reports.values()
    if not all(report.facts.earliest_ms for report in reports):
        raise click.ClickException("the brokers have not confirmed their clocks yet; retry in a minute")
    idle, unobserved = find_idle(cluster.reports, period_ms)
    items = [
        {"name": name, "lastUsed": format_time(used_ms) if used_ms else None}
        for name, used_ms in idle.items()
    ]
    now_ms = max(report.facts.now_ms for report in reports)
    if not print_object(
        output, {"items": items, "unobserved": unobserved}, (f"topic/{name}" for name in idle)
    ):
        rows = [(name, short_age(now_ms - used_ms) if used_ms else None) for name, used_ms in idle.items()]
        if rows:
            print_table(("NAME", "LAST-USED"), rows)
        else:
            click.echo(f"no topic is known to be idle for {period}", err=True)
    if unobserved:
        since = format_time(observed_since_ms(reports))
        note(
            f"not listed: {plural(len(unobserved), 'topic')} without a known use, but observed for less than {period}. "
            f"The observation began at {since}, or with a topic's creation"
        )
    if cluster.is_restricted and not names:
        warn("you see only the topics that you may delete; all topics need Describe on the cluster")
