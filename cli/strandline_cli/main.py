"""The table of commands, and the entry point.

Each command's module is imported on first use, so that `strandline broker` does not load the dependencies of
`strandline dev`. Exit codes: 0 for success, 1 for a failure with a message on standard error, 2 for a usage error.
"""

import importlib
from typing import Any

import click

from strandline_cli.commands.words import LazyCommands
from strandline_client.errors import CommandError, UsageError
from strandline_client.text import safe

# Command name -> (module in `commands` that defines a function of that name, summary for `--help`). Commands without a
# summary are hidden aliases for users of other tools.
COMMANDS = {
    "dev": ("dev", "Run a cluster on this machine, without Kubernetes."),
    "broker": ("broker", "Run one broker."),
    "operator": ("operate", "Run the operator in Kubernetes."),
    "apply": ("apply", "Apply manifests to a cluster started with `strandline dev`."),
    "diff": ("apply", "Show what `apply` would change."),
    "produce": ("produce", "Write records to a topic."),
    "consume": ("consume", "Read records from a topic."),
    "export": ("export", "Write a topic to a Parquet file."),
    "table": ("table", "Write a topic to an Iceberg table, exactly once."),
    "topics": ("topics", "List, describe, create, change and delete topics."),
    "groups": ("groups", "Show groups and their lag, reset offsets, or delete groups."),
    "clients": ("clients", "List who writes and reads which topics."),
    "acls": ("acls", "List, create and delete ACLs."),
    "quotas": ("quotas", "List, set and delete client quotas."),
    "transactions": ("transactions", "List, describe and abort transactions."),
    "mirror": ("mirror", "Copy topics from another cluster with the same offsets."),
    "console": ("console", "Browse topics, records, groups and ACLs in a web browser."),
    "brokers": ("inspect", "List and describe brokers."),
    "clusters": ("inspect", ""),
    "get": ("objects", "List objects of any kind."),
    "describe": ("objects", "Show the details of an object of any kind."),
    "create": ("words", ""),
    "alter": ("words", ""),
    "delete": ("objects", "Delete topics, groups, Users or other objects."),
    "undelete": ("words", ""),
    "status": ("inspect", "Show the health of the cluster."),
    "perf": ("perf", "Measure latency under a load, or find the highest rate."),
    "scale": ("scaling", "Change the number of brokers."),
    "rebalance": ("scaling", "Preview or run a rebalance of partitions across brokers."),
    "cordon": ("scaling", "Stop assigning new partitions to brokers."),
    "drain": ("scaling", "Move all partitions off brokers without stopping them."),
    "uncordon": ("scaling", "Assign partitions to brokers again."),
    "users": ("users", "Add, remove and list SASL users."),
    "tier": ("tier", "Inspect and verify tiered storage, or restore from it."),
    "recover": ("recover", "Decide how to continue after a restore from an older backup."),
    "completion": ("completion", "Print the shell completion script."),
}


class _Root(LazyCommands):
    """The `strandline` command itself, which loads each subcommand on demand and reports its errors.

    Errors of all subcommands pass through `invoke`. It escapes control characters in their messages, and converts
    CommandError to click's exception, so that the user sees a message instead of a traceback.
    """

    def load(self, ctx: click.Context, name: str) -> click.Command | None:
        module, _ = COMMANDS[name]
        command: click.Command = getattr(importlib.import_module(f"strandline_cli.commands.{module}"), name)
        return command

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except click.ClickException as error:
            # The message may contain untrusted names and broker messages.
            error.message = safe(error.message)  # type: ignore[misc]
            raise
        except UsageError as error:
            raise click.UsageError(safe(error.message)) from None
        except CommandError as error:
            raise click.ClickException(safe(error.message)) from None


@click.group(
    cls=_Root,
    table={name: text for name, (_, text) in COMMANDS.items()},
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(package_name="strandline", prog_name="strandline")
def main() -> None:
    """Strandline: a Kafka-compatible event log for Kubernetes."""
