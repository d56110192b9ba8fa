"""`strandline operator`: starts the Kubernetes operator, which manages the brokers and topics of each Cluster.

The operator itself is in the package `strandline_operator`. This module only reads its settings, finds its access to
the API server and sets up logging. The command has a module of its own so that the operator's process does not import
the dependencies of the other commands.
"""

import logging
import os
import sys

import click


@click.command()
@click.option(
    "--liveness",
    default="http://:8080/healthz",
    show_default=True,
    metavar="URL",
    help="Where to serve liveness probes; /readyz and /metrics use the same port. Without a host: on all addresses. "
    "Empty: no HTTP server.",
)
@click.option(
    "--log-level",
    type=click.Choice(["DEBUG", "INFO", "WARNING", "ERROR"]),
    default="INFO",
    show_default=True,
    help="Minimum level of log messages.",
)
def operator(liveness: str, log_level: str) -> None:
    """Run the operator until SIGTERM. It manages the brokers of each Cluster and the partitions of each Topic.

    Settings come from STRANDLINE_OPERATOR_<NAME>. The operator uses the pod's service account,
    or else $KUBECONFIG.
    """
    from strandline_broker.seams.collector import raise_gc_threshold
    from strandline_cluster.stores.kubernetes_access import AccessError, find_access
    from strandline_operator.kubernetes.settings import OperatorSettings, SettingsError

    if liveness and not liveness.startswith("http://"):
        raise click.BadParameter("the URL must start with http://", param_hint="--liveness")
    logging.basicConfig(
        level=log_level, format="%(asctime)s %(levelname)s %(name)s: %(message)s", stream=sys.stderr
    )
    try:
        settings = OperatorSettings.from_environment(os.environ)
        access = find_access()
    except SettingsError as error:
        raise click.UsageError(str(error)) from error
    except AccessError as error:
        raise click.ClickException(str(error)) from error
    from strandline_operator.kopf_app.handlers import run_operator

    # The operator keeps the state of whole clusters in memory, which makes frequent garbage collections expensive.
    raise_gc_threshold()
    liveness_url = on_all_addresses(liveness, os.environ.get("KUBERNETES_SERVICE_HOST", ""))
    run_operator(access, settings, liveness_url or None)


def on_all_addresses(url: str, api_server: str) -> str:
    """Return the liveness URL with a wildcard address as its host. A URL that already has a host is unchanged.

    For example, "http://:8080/healthz" becomes "http://0.0.0.0:8080/healthz" or "http://[::]:8080/healthz". The HTTP
    server listens on only one IP family, which must be the one that the kubelet's probes use. The probes use the same
    family as the API server's Service, so its address, `api_server`, decides. Only an IPv6 address contains a colon.
    """
    wildcard = "[::]" if ":" in api_server else "0.0.0.0"  # noqa: S104 - probes come from outside the pod
    return url.replace("http://:", f"http://{wildcard}:", 1)
