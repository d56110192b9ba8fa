"""`strandline broker`: runs one broker in the current process, until the process receives SIGTERM.

Users rarely type this command. It is the entry point of a broker's container in Kubernetes, and `strandline dev`
starts it once for each broker.

The module imports none of the dependencies of other commands, which would slow down every start of a broker.
"""

import os
import sys

import click

from strandline_cli.dev import SUPERVISOR_VARIABLE


@click.command()
@click.option("--config", "file", type=click.Path(dir_okay=False), help="YAML file with `key: value` lines.")
@click.option(
    "--set",
    "assignments",
    multiple=True,
    metavar="KEY=VALUE",
    help="Broker setting that overrides the file and the environment. Repeatable.",
)
def broker(file: str | None, assignments: tuple[str, ...]) -> None:
    """Run one broker until SIGTERM. Every key can also come from the environment as STRANDLINE_<KEY>."""
    from strandline_broker.config.broker import ConfigError, load

    _exit_with_supervisor()
    try:
        config = load(file, assignments)
    except ConfigError as error:
        raise click.UsageError(str(error)) from error
    except OSError as error:
        raise click.ClickException(f"{file}: {error.strerror}") from error
    from strandline_broker.run import run

    code = run(config)
    sys.stdout.flush()
    sys.stderr.flush()
    # Everything is closed. Skip the interpreter's cleanup, which takes seconds with many partitions.
    os._exit(code)


def _exit_with_supervisor() -> None:
    """If `strandline dev` has started this broker, arrange for the broker to stop when that process exits.

    The supervisor passes its process id in an environment variable. Without this arrangement, a supervisor that is
    killed would leave brokers behind that keep their ports and their data directories.
    """
    supervisor_pid = os.environ.pop(SUPERVISOR_VARIABLE, None)
    if supervisor_pid is None:
        return
    from strandline_broker.seams.system import terminate_with_parent

    terminate_with_parent(int(supervisor_pid))
    # If the supervisor exited before the call above, no signal may ever arrive. The process then has another parent.
    if os.getppid() != int(supervisor_pid):
        raise click.ClickException("the supervisor that started this broker has already exited")
