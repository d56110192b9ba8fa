"""`strandline table serve`, the process of a Table's pod."""

from pathlib import Path

import click


@click.command(hidden=True)
@click.option("--name", required=True, help="The Table, in the pod's namespace.")
@click.option("--uid", required=True, help="The Table's UID.")
@click.option("--server", help="The cluster's address, if the Table has no Secret for it.")
@click.option(
    "--reserved-location", help="The cluster's prefix in its bucket, which must not hold the table."
)
def serve(name: str, uid: str, server: str | None, reserved_location: str | None) -> None:
    """Run the writer of a Table until SIGTERM. Only the operator starts this command."""
    from strandline_operator.kubernetes.worker_pod import SECRETS_DIRECTORY
    from strandline_workers.pod import serve_in_pod
    from strandline_workers.table.pod import Connections, TablePod

    connections = Connections(Path(SECRETS_DIRECTORY), server, reserved_location)
    serve_in_pod(lambda store: TablePod(store, name, uid, connections).run())
