"""The options that select a cluster: `--server`, `--data-dir`, `-X` and `--properties`.

The decorator `cluster_options` adds them to a command, and passes the selected cluster to the command as a `Target`.
"""

import functools
import re
from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from strandline_cli.client import denials
from strandline_cli.client.connection import BOOTSTRAP_SERVERS, KAFKA_PORT_ADVICE, Target
from strandline_cli.client.results import NoResponseError, UnknownTopicError
from strandline_cli.output import Command
from strandline_cli.store.layout import DEFAULT_DATA_DIR
from strandline_client.errors import CommandError
from strandline_client.kafka import settings as client_settings
from strandline_client.text import warn

if TYPE_CHECKING:
    from strandline_client.kafka.endpoint import Endpoint


class Option(click.Option):
    """An option with aliases that other tools use. `--help` does not list the aliases."""

    def __init__(self, *args: Any, aliases: Iterable[str] = (), **settings: Any) -> None:
        super().__init__(*args, **settings)
        self.aliases = tuple(aliases)

    def add_to_parser(self, parser: Any, ctx: click.Context) -> None:
        """Register the option's names and its aliases."""
        # click uses `opts` both for parsing and for the help, so the aliases are added only during this call.
        shown = self.opts
        self.opts = [*shown, *self.aliases]
        try:
            super().add_to_parser(parser, ctx)
        finally:
            self.opts = shown


def cluster_options(command: Command) -> Command:
    """Add the options that select a cluster, and pass the cluster to the command as `target`.

    The decorator also improves two errors of the command with what only the target knows. If an unknown topic was
    deleted and can be undeleted, the message says so. If a broker did not respond, the message tells whether its
    advertised address is unreachable.
    """

    @functools.wraps(command)
    def run(*args: Any, **options: Any) -> Any:
        for name in CLUSTER_PARAMETERS:
            options.pop(name)
        ctx = click.get_current_context()
        target = target_of(ctx)
        denials.remember_user(ctx, target.settings)
        _warn_about_default_cluster(ctx, target)
        try:
            return command(*args, target=target, **options)
        except UnknownTopicError as error:
            if deleted := target.deleted_topics().get(error.topic):
                raise click.ClickException(f"there is no topic {error.topic} now: {deleted.advice}") from None
            raise
        except NoResponseError as error:
            step = target.unreachable() or "; its brokers are slow or stopped: try again"
            raise click.ClickException(f"{error.message}{step}") from None

    for option in reversed(_CLUSTER_OPTIONS):
        run = option(run)
    return run


def _warn_about_default_cluster(ctx: click.Context, target: Target) -> None:
    """Warn if a properties file has neither an address nor a security protocol, and no option selects a cluster.

    The user probably meant another cluster, but the command will act on the local one. This happens when a command that
    should have written the file failed and left it empty.
    """
    has_default_data_dir = ctx.get_parameter_source("data_dir") is click.core.ParameterSource.DEFAULT
    uses_default_cluster = not target.server and has_default_data_dir
    path = ctx.params["properties"]
    if path and uses_default_cluster and "security.protocol" not in target.settings:
        warn(f"{path} has no {BOOTSTRAP_SERVERS}, so the local cluster in {target.data_dir} is used")


# The parameter names of `_CLUSTER_OPTIONS`.
CLUSTER_PARAMETERS = ("server", "data_dir", "client_settings", "properties")
_CLUSTER_OPTIONS = (
    click.option(
        "--server",
        cls=Option,
        aliases=("-b", "--bootstrap-server", "--bootstrap-servers", "--brokers"),
        metavar="HOST:PORT,...",
        envvar="STRANDLINE_SERVER",
        show_envvar=True,
        help="Bootstrap servers.  [default: the cluster of --data-dir]",
    ),
    click.option(
        "--data-dir",
        type=click.Path(path_type=Path),
        default=DEFAULT_DATA_DIR,
        show_default=True,
        help="Data directory of a `strandline dev` cluster.",
    ),
    click.option(
        "-X",
        "--property",
        "client_settings",
        multiple=True,
        metavar="KEY=VALUE",
        help="Kafka client setting, such as security.protocol=SASL_SSL. Repeatable.",
    ),
    click.option(
        "--properties",
        cls=Option,
        aliases=("--command-config", "--producer.config", "--consumer.config"),
        type=click.Path(path_type=Path),
        metavar="FILE",
        envvar="STRANDLINE_PROPERTIES",
        show_envvar=True,
        help="Properties file of a Java or librdkafka client. Use it for passwords.",
    ),
)


def target_of(ctx: click.Context) -> Target:
    """Return the cluster that a command's options select. Raises CommandError or UsageError.

    The first of these sources that is present decides:

    1. `--server` on the command line.
    2. `--data-dir` on the command line.
    3. `bootstrap.servers` in `--property` or in the properties file.
    4. The environment variable STRANDLINE_SERVER.
    5. The default data directory.
    """
    server, data_dir, assignments, properties = map(ctx.params.get, CLUSTER_PARAMETERS)
    try:
        settings, optional = client_settings.load(properties, assignments or ())
    except client_settings.AssignmentError as error:
        raise click.UsageError(error.message) from None
    server_of_settings = settings.pop(BOOTSTRAP_SERVERS, None)
    is_server_typed = ctx.get_parameter_source("server") is click.core.ParameterSource.COMMANDLINE
    is_data_dir_typed = ctx.get_parameter_source("data_dir") is click.core.ParameterSource.COMMANDLINE
    # Unless the user typed --server, `server` is None or comes from the environment, so other sources override it.
    if not is_server_typed:
        if is_data_dir_typed:
            server = None
        elif server_of_settings is not None:
            server = server_of_settings
        else:
            client_settings.reject_misspelling(settings, BOOTSTRAP_SERVERS)
    if server is not None:
        _check_server(server, source="--server" if is_server_typed else BOOTSTRAP_SERVERS)
    return Target(server, Path(data_dir or DEFAULT_DATA_DIR), settings, optional=optional)


def endpoint_loader(target: Target) -> Callable[[], Endpoint]:
    """Validate the settings, and return a function that reads them again, because they may get a new password."""
    ctx = click.get_current_context()
    # The addresses are looked up once. Those of a local cluster cannot be read inside an event loop.
    initial = target.endpoint()
    initial.validate()

    def load() -> Endpoint:
        try:
            return replace(initial, settings=target_of(ctx).settings)
        except click.UsageError as error:
            raise CommandError(error.message) from None

    return load


def _check_server(server: str, source: str) -> None:
    """Raise UsageError for an empty address or a URL. `source` is the option or setting that has the address."""
    # An empty address usually comes from an unset shell variable, and must not select the local cluster.
    if not server.replace(",", "").strip():
        raise click.UsageError(
            f"{source} is empty; give HOST:PORT, or remove it to use the cluster of --data-dir"
        )
    if re.search(r"(?i)\bhttps?://", server):
        shown = "the address" if "@" in server else server  # A URL may contain a password.
        raise click.UsageError(
            f"{shown} is a URL, but --server takes HOST:PORT without http://; {KAFKA_PORT_ADVICE}"
        )
