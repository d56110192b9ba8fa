"""`strandline dev`: runs a whole cluster on one machine, without Kubernetes.

The command's process becomes the supervisor, which runs each broker as a child process and does the work that
Kubernetes and the operator do elsewhere. This module covers the start:

1. Check the options, so that a mistake is reported before anything is stored or started.
2. Lock the data directory, stop any brokers that an earlier supervisor left behind, and read the stored cluster.
3. Choose the ports and the bucket.
4. Start the broker processes.
5. Hand over to `strandline_cli.dev.session`, which supervises the brokers until the user stops the cluster.

The session and other slow modules are imported only after step 4, so that the brokers recover their logs while the
supervisor is still importing.
"""

import re
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import click

from strandline_cli.dev.bucket import choose_bucket
from strandline_cli.dev.processes import (
    RESERVED_SETTINGS,
    BrokerProcess,
    DevOptions,
    Stored,
    broker_settings,
    bucket_access,
    make_processes,
    normalize_key,
    racks_of,
    read_stored,
    stop_orphans,
    topic_defaults,
)
from strandline_cli.dev.settings import omitted_settings
from strandline_cli.store.bucket import given_bucket
from strandline_cli.store.layout import (
    DEFAULT_DATA_DIR,
    INTERNAL_LISTENER,
    DataDir,
    LayoutError,
    choose_ports,
)
from strandline_protocol.scanner import IS_COMPILED, UNCOMPILED_WARNING
from strandline_tiered.stores.bucket_url import URL_FORMS

_WILDCARDS = ("", "0.0.0.0", "::")  # noqa: S104 - only compared, never bound
"""The hosts that mean "listen on every address of this machine"."""
_PLAINTEXT = "PLAINTEXT://"
_LISTENER = re.compile(r"([A-Za-z0-9_-]+)://[^/\s,]+:([0-9]{1,5})")


class _Address(NamedTuple):
    host: str
    port: int


@click.command()
@click.option(
    "--brokers",
    type=click.IntRange(1, 100),
    help="Number of brokers; default: the current number, or 3 for a new cluster. If you lower it, the brokers with "
    "the highest ids are drained and then stopped.",
)
@click.option(
    "--host",
    default="127.0.0.1",
    show_default=True,
    envvar="STRANDLINE_DEV_HOST",
    show_envvar=True,
    help="Address to listen on. In the container image, the default is 0.0.0.0.",
)
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    default=9092,
    show_default=True,
    help="Kafka port of broker 0; broker i has PORT+i, and its HTTP port is 1000 higher. 0 picks free ports.",
)
@click.option(
    "--data-dir",
    type=click.Path(file_okay=False, path_type=Path),
    default=DEFAULT_DATA_DIR,
    show_default=True,
    help="Directory for all data. Use the same directory again to resume the cluster.",
)
@click.option(
    "--manifests",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Directory of manifests to apply and watch for changes.",
)
@click.option(
    "--bucket",
    metavar="DIR|URL",
    help=f"Bucket for sealed segments: a directory, {URL_FORMS}; default: the previous one, or bucket/ in a new "
    "--data-dir. A different one is accepted if the bucket was moved there.",
)
@click.option(
    "--force-bucket",
    is_flag=True,
    help="Start with a bucket that lacks the cluster's objects. Records that are only in the former one are unavailable.",
)
@click.option(
    "--endpoint-url",
    metavar="URL",
    help="Address of the bucket's server, if it is not the provider's public cloud. "
    "Set other options with --config tiering_*.",
)
@click.option("--advertise", metavar="HOST", help="Host to advertise to clients; default: --host.")
@click.option(
    "--listener",
    "listeners",
    multiple=True,
    metavar="NAME://HOST:PORT",
    help="Additional listener, advertised as given; broker i uses PORT+i. PLAINTEXT://HOST:PORT replaces the listener "
    "of --host and --port.",
)
@click.option(
    "--flush",
    type=click.Choice(["Fsync", "Replicated"]),
    default="Fsync",
    show_default=True,
    help="Sync mode: acknowledge records when on disk (Fsync) or in memory (Replicated).",
)
@click.option(
    "--racks",
    metavar="RACK,...",
    default="",
    help="Racks to assign to brokers in round-robin order. Replicas are spread across racks.",
)
@click.option(
    "--config",
    "config",
    multiple=True,
    metavar="KEY=VALUE",
    help="Broker setting or topic default, such as retention.ms=7d. Repeatable.",
)
@click.option("--plain", is_flag=True, help="Print plain lines instead of the live table.")
def dev(
    brokers: int | None,
    host: str,
    port: int,
    data_dir: Path,
    manifests: Path | None,
    bucket: str | None,
    force_bucket: bool,
    endpoint_url: str | None,
    advertise: str | None,
    listeners: tuple[str, ...],
    flush: str,
    racks: str,
    config: tuple[str, ...],
    plain: bool,
) -> None:
    """Run a cluster on this machine, without Kubernetes.

    Prints `ready bootstrap=HOST:PORT,...` once all brokers accept clients. Removing a file from the --manifests
    directory deletes its objects, as GitOps pruning would; their deletionPolicy decides whether the records are deleted
    too. Use `strandline scale` to change the number of brokers while the cluster is running.
    """
    requested_bucket = given_bucket(bucket, endpoint_url)
    _check_assignments(config)
    _check_listeners(listeners)
    plaintext, other_listeners = _split_plaintext(listeners)
    layout = DataDir(data_dir)
    processes: list[BrokerProcess] = []
    # `choose_ports` fills this with sockets that keep each broker's ports bound, so that no other process takes a port
    # before the broker listens on it.
    reserved_ports: dict[int, ExitStack] = {}
    try:
        _lock_and_prepare(layout)
        stored = _read_cluster(layout, brokers, manifests)
        ports = choose_ports(host, port, stored.brokers, plaintext, reserved=reserved_ports)
        location = choose_bucket(
            layout, requested_bucket, stored, force=force_bucket, access=bucket_access(config)
        )
        options = DevOptions(
            brokers=_accepted_brokers(brokers, stored),
            host=host,
            advertise=advertise or _default_advertised_host(host, plaintext),
            data_dir=layout,
            manifests=manifests,
            flush=flush,
            listeners=other_listeners,
            racks=racks_of(racks),
            assignments=config,
            plain=plain or not sys.stdout.isatty(),
            ports=ports,
            reserved_ports=reserved_ports,
            bucket=location.bucket,
            endpoint_url=location.endpoint_url,
            cluster=stored.cluster,
            kafka_host=plaintext.host if plaintext else None,
            port=port,
            kafka_port=plaintext.port if plaintext else None,
        )
        _print_warnings(options)
        if not stored.suspended:
            processes = make_processes(options)
        for process in processes:
            process.start()
        from strandline_cli.dev.session import run_session

        code = run_session(options, processes, stored.incarnations)
    except LayoutError as error:
        raise click.ClickException(str(error)) from error
    finally:
        for process in processes:
            # SIGKILL keeps a broker from outliving a failed session. After a clean shutdown, all have already exited.
            process.signal(9)
        for sockets in reserved_ports.values():
            sockets.close()
        layout.release()
    sys.exit(code)


def _lock_and_prepare(layout: DataDir) -> None:
    """Lock the data directory, stop the brokers of an earlier supervisor, and create a missing token file.

    Raises LayoutError, for example if another supervisor has the lock.
    """
    layout.acquire()
    stop_orphans(layout, _note)
    layout.ensure_token()


def _read_cluster(layout: DataDir, brokers: int | None, manifests: Path | None) -> Stored:
    """Return the stored state of the cluster, with the number of brokers to start. Raises LayoutError.

    `brokers` is the value of --brokers. A new cluster has no stored size, so without that option it gets the size that
    the Cluster manifest in `manifests` declares.
    """
    if manifests is None or layout.store_file.exists():
        return read_stored(layout, brokers)
    from strandline_cli.dev.first_start import declared_brokers

    declared = declared_brokers(manifests)
    return read_stored(layout, brokers or declared)


def _accepted_brokers(brokers: int | None, stored: Stored) -> int | None:
    """Return the number of brokers to store in the Cluster, or None to keep its current number.

    If the cluster cannot shrink to --brokers, it still starts, with its current size and a warning.
    """
    if stored.scale_down_problem:
        _note(f"warning: --brokers {brokers} is ignored, because {stored.scale_down_problem}")
        return None
    if stored.scale_down_warning:
        _note(f"warning: {stored.scale_down_warning}")
    return brokers


def _check_assignments(assignments: tuple[str, ...]) -> None:
    """Raise UsageError for a --config option that is malformed, is invalid, or sets a key that the supervisor controls."""
    for assignment in assignments:
        key, equals, _ = assignment.partition("=")
        if not equals or not key.strip():
            raise click.UsageError(f"--config {assignment}: expected KEY=VALUE")
        if normalize_key(key) in RESERVED_SETTINGS:
            raise click.UsageError(
                f"--config {key}: is controlled by {RESERVED_SETTINGS[normalize_key(key)]}"
            )
    if assignments:
        _check_values(assignments)  # Its imports are slow, so a start without --config skips it.


def _check_values(assignments: tuple[str, ...]) -> None:
    """Reject invalid broker and Cluster settings before anything is started or stored."""
    from strandline_cluster.settings.cluster_settings import validate

    try:
        validate(topic_defaults(assignments), tiering=True)
        for assignment in broker_settings(assignments):
            from strandline_broker.config.broker import parse_setting

            key, _, value = assignment.partition("=")
            parse_setting(key, value)
    except ValueError as error:
        raise click.UsageError(f"--config: {error}") from None


def _check_listeners(listeners: tuple[str, ...]) -> None:
    """Raise UsageError for a --listener option that is malformed or has the name of the brokers' internal listener."""
    for listener in listeners:
        match = _LISTENER.fullmatch(listener)
        if match is None:
            raise click.UsageError(f"--listener {listener}: expected NAME://HOST:PORT")
        name, port = match.groups()
        if not 1 <= int(port) <= 65535:
            raise click.UsageError(f"--listener {listener}: {port} is not a valid port")
        if name.upper() == INTERNAL_LISTENER:
            raise click.UsageError(
                f"--listener {listener}: {INTERNAL_LISTENER} is reserved for the inter-broker listener"
            )


def _split_plaintext(listeners: tuple[str, ...]) -> tuple[_Address | None, tuple[str, ...]]:
    """Return the address of the PLAINTEXT listener, or None if no --listener option gives one, and the other listeners.

    Every broker has a PLAINTEXT listener. An option with this name therefore replaces the address from --host and
    --port, whereas any other name adds a listener.
    """
    plaintexts = [listener for listener in listeners if listener.upper().startswith(_PLAINTEXT)]
    if len(plaintexts) > 1:
        raise click.UsageError(
            f"--listener {plaintexts[1]}: only one PLAINTEXT listener is allowed, and {plaintexts[0]} already defines it"
        )
    if not plaintexts:
        return None, listeners
    host, _, port = plaintexts[0][len(_PLAINTEXT) :].rpartition(":")
    other_listeners = tuple(listener for listener in listeners if listener != plaintexts[0])
    return _Address(host.strip("[]"), int(port)), other_listeners


def _print_warnings(options: DevOptions) -> None:
    if not IS_COMPILED:
        _note(f"note: {UNCOMPILED_WARNING}")
    for warning in omitted_settings(options.data_dir, options.assignments):
        _note(f"warning: {warning}")
    warn_if_exposed(options)


def warn_if_exposed(options: DevOptions) -> None:
    """Warn about the ports that other machines can reach without authentication."""
    kafka_host = options.host if options.kafka_host is None else options.kafka_host
    kafka_port, _ = options.ports[0]
    services = {f"records (PLAINTEXT, port {kafka_port})": kafka_host, "status (HTTP)": options.host}
    exposed = [
        f"{service} on {host or 'every address'}"
        for service, host in services.items()
        if not is_loopback(host)
    ]
    if exposed:
        _note(
            f"warning: other machines need no authentication for {' and '.join(exposed)}. To require authentication: "
            "--host 127.0.0.1 --listener SASL_SSL://HOST:PORT"
        )


def is_loopback(host: str) -> bool:
    """Return whether `host` resolves only to loopback addresses."""
    if host in ("127.0.0.1", "localhost"):
        return True
    if host in _WILDCARDS:
        return False
    import ipaddress
    import socket

    try:
        addresses = {str(entry[4][0]) for entry in socket.getaddrinfo(host, None)}
    except OSError:
        return False  # `choose_ports` has already reported an unresolvable host.
    return all(ipaddress.ip_address(address).is_loopback for address in addresses)


def _default_advertised_host(host: str, plaintext: _Address | None) -> str:
    """Return the host that brokers give to clients if --advertise is not set. A client cannot connect to a wildcard."""
    if plaintext is not None:
        return plaintext.host
    return "127.0.0.1" if host in _WILDCARDS else host


def _note(text: str) -> None:
    click.echo(text, err=True)
