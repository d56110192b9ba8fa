"""`strandline console`: starts the web server of the read-only console, and runs it until it is told to stop.

The pages and their queries are in `strandline_cli.console`. The server needs a listening socket and a *token*, which is
the secret in its URL that keeps other users of the machine out. The command gets them in one of two ways:

- If a user starts it, the command opens the socket, creates a token, and prints the URL.
- If `strandline dev` starts it, that process passes its own socket with --socket-fd, and writes the token to standard
  input. The console then prints no URL, and exits when standard input closes.

Kafka's protocol does not report objects such as Users and Rebalances. The console reads those from the cluster store,
which is Kubernetes with --cluster-name, or the data directory of a local cluster. It also works without a store.
"""

import asyncio
import os
import signal
import socket
import sys
from urllib.parse import urlsplit

import click

from strandline_cli.client.connection import Target
from strandline_cli.client.options import cluster_options
from strandline_cli.client.reset_command import cluster_options_of
from strandline_cli.client.schema_options import registry_options
from strandline_cli.console import address
from strandline_cli.console.objects import StoreObjects
from strandline_cli.console.queries import Queries
from strandline_cli.console.server import ConsoleServer
from strandline_cli.console.status import BrokerStatus
from strandline_cli.store.layout import CLUSTER_NAME, DataDir
from strandline_client.schemas.codec import Codec
from strandline_cluster.stores.store import StoreError


def _parse_status_url(_ctx: click.Context, _param: click.Parameter, value: str | None) -> str | None:
    """Return the value of --status-url with a scheme, and without a query or a trailing slash. Raises BadParameter."""
    if value is None:
        return None
    try:
        url = urlsplit(value.strip() if "://" in value else f"http://{value.strip()}")
        if url.scheme in ("http", "https") and url.hostname and url.port != 0:
            return f"{url.scheme}://{url.netloc}{url.path.rstrip('/')}"
    except ValueError:
        pass
    raise click.BadParameter("expected the address of a broker's HTTP port, such as http://localhost:10092")


@click.command()
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    help=f"Port on 127.0.0.1; 0 picks a free one.  [default: {address.DEFAULT_PORT}, or a free one if that is in use]",
)
@click.option(
    "--status-url",
    metavar="URL",
    callback=_parse_status_url,
    help="HTTP port of any broker, for sizes, tiers, conditions and records in flight.  [default: from the cluster store]",
)
@click.option(
    "--cluster-name",
    metavar="NAME",
    help="Cluster in Kubernetes whose Users, tenants and Rebalances to show.",
)
@click.option(
    "--namespace", metavar="NAME", help="Namespace of that Cluster.  [default: from the kubeconfig]"
)
# `strandline dev` passes its listening socket, and writes the token to standard input.
@click.option("--socket-fd", type=int, hidden=True)
@registry_options("Decode Avro, Protobuf and JSON Schema records with the schemas of this registry.")
@cluster_options
def console(
    port: int | None,
    status_url: str | None,
    cluster_name: str | None,
    namespace: str | None,
    socket_fd: int | None,
    codec: Codec | None,
    target: Target,
) -> None:
    """Browse topics, records, consumer groups and ACLs in a web browser.

    The console is read-only. It connects to any Kafka cluster with your credentials, so ACLs apply. It listens only on
    127.0.0.1, and prints a URL with a secret token. Anyone on this machine who has the URL can read what you can read.
    """
    if namespace is not None and cluster_name is None:
        raise click.UsageError("--namespace needs --cluster-name")
    if cluster_name is not None and not target.server:
        raise click.UsageError(
            "--cluster-name needs the brokers' address: --server HOST:PORT or --properties FILE"
        )
    queries = Queries(target)
    if socket_fd is not None:
        listener = socket.socket(fileno=socket_fd)
        token = sys.stdin.readline().strip()
        if not token:
            raise click.UsageError("--socket-fd needs a token on standard input")
    else:
        queries.connect()  # Report a wrong address or password here, instead of in the browser.
        listener = _listen(port)
        token = address.new_token()
    ctx = click.get_current_context()
    is_data_dir_given = ctx.get_parameter_source("data_dir") is click.core.ParameterSource.COMMANDLINE
    # With --server, the default data directory may belong to an unrelated cluster, so it is used only if the user names
    # it.
    has_local_store = is_data_dir_given or not target.server
    # The console suggests commands to the user. They need these options to reach the same cluster.
    options = cluster_options_of(target, ctx.params["properties"], ctx.params["client_settings"])

    async def run() -> None:
        objects = await _open_cluster_store(target, cluster_name, namespace, local=has_local_store)
        server = ConsoleServer(token, queries, BrokerStatus(status_url, objects), objects, codec, options)
        await server.start(listener)
        if socket_fd is None:
            click.echo("Open this URL, and keep it private. Ctrl-C stops the console.", err=True)
            click.echo(address.url_of(listener, token))
        await _wait_for_stop(watch_stdin=socket_fd is not None)
        # A normal exit would wait for threads that are blocked in librdkafka. The console has nothing to save.
        os._exit(0)

    asyncio.run(run())


def _listen(port: int | None) -> socket.socket:
    """Listen on the given port. Without one, use the default port, or a free port if the default is in use."""
    try:
        return address.listen(address.DEFAULT_PORT if port is None else port, or_any=port is None)
    except OSError as error:
        raise click.ClickException(
            f"port {port} cannot be used ({os.strerror(error.errno or 0)}); choose another, or --port 0 for a free one"
        ) from error


async def _open_cluster_store(
    target: Target, cluster_name: str | None, namespace: str | None, *, local: bool
) -> StoreObjects | None:
    """Open the store of the named Cluster in Kubernetes, or with `local` the store in the data directory.

    Return None if the options select neither. Raises ClickException.
    """
    try:
        if cluster_name is not None:
            from strandline_cluster.stores.kubernetes_store import open_kubernetes_store

            return StoreObjects(await open_kubernetes_store(namespace), cluster_name)
        if local:
            from strandline_cluster.stores.sqlite_store import SqliteStore

            store = SqliteStore(DataDir(target.existing_data_dir).store_file)
            return StoreObjects(store, await store.cluster_name(CLUSTER_NAME))
    except StoreError as error:
        raise click.ClickException(f"the cluster store cannot be opened: {error}") from error
    return None


async def _wait_for_stop(*, watch_stdin: bool) -> None:
    """Return when the process receives a signal to stop, or with `watch_stdin` when standard input closes."""
    loop = asyncio.get_running_loop()
    stop = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        loop.add_signal_handler(number, stop.set)
    if watch_stdin:
        # Standard input is a pipe from `strandline dev`, which writes nothing after the token. The pipe therefore
        # becomes readable only when it closes, which happens when that process exits, even by SIGKILL.
        loop.add_reader(sys.stdin.fileno(), stop.set)
    await stop.wait()
