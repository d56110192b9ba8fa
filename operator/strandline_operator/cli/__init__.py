"""The `strandline` command. It is the composition root, so it may import every other package.

Each command's module is imported on first use, so that `strandline broker` does not load the dependencies of
`strandline dev`. Exit codes: 0 for success, 1 for a failure with a message on standard error, 2 for a usage error.
"""

from __future__ import annotations

import importlib
from typing import Any

import click

from strandline_operator.cli.words import LazyCommands

# Command name -> (module that defines a function of that name, summary for `--help`). Commands without a summary are
# hidden aliases for users of other tools.
COMMANDS = {
    "dev": ("dev.command", "Run a cluster on this machine, without Kubernetes."),
    "broker": ("broker", "Run one broker."),
    "operator": ("operate", "Run the operator in Kubernetes."),
    "apply": ("apply", "Apply manifests to a cluster started with `strandline dev`."),
    "diff": ("apply", "Show what `apply` would change."),
    "produce": ("produce", "Write records to a topic."),
    "consume": ("consume", "Read records of a topic."),
    "topics": ("topics", "List, describe, create, change and delete topics."),
    "groups": ("groups", "Show consumer groups with their lag, move or delete them."),
    "brokers": ("inspect", "List and describe brokers."),
    "clusters": ("inspect", ""),
    "get": ("words", "List topics, groups or brokers."),
    "describe": ("words", "Show everything about a topic, group, broker or cluster."),
    "create": ("words", ""),
    "alter": ("words", ""),
    "delete": ("words", ""),
    "undelete": ("words", ""),
    "status": ("inspect", "Show how the cluster is."),
    "scale": ("scaling", "Change the number of brokers."),
    "rebalance": ("scaling", "Spread partitions over all brokers, or show what that would move."),
    "cordon": ("scaling", "Give brokers no new partitions."),
    "drain": ("scaling", "Move all partitions off brokers, which run on."),
    "uncordon": ("scaling", "Let brokers take partitions again."),
    "users": ("users", "Make and change the users file of brokers with SASL listeners."),
    "tier": ("tier", "Look after tiered storage."),
    "completion": ("completion", "Let a shell complete commands, options and names."),
}


class _Root(LazyCommands):
    """Imports the module of a command when it is called."""

    def load(self, ctx: click.Context, name: str) -> click.Command | None:
        module, _ = COMMANDS[name]
        command: click.Command = getattr(importlib.import_module(f"strandline_operator.cli.{module}"), name)
        return command

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except click.ClickException as error:
            from strandline_operator.cli.output import safe

            # The message may contain untrusted names and broker messages.
            error.message = safe(error.message)  # type: ignore[misc]
            raise


@click.group(
    cls=_Root,
    table={name: text for name, (_, text) in COMMANDS.items()},
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(package_name="strandline", prog_name="strandline")
def main() -> None:
    """Strandline: a Kafka-compatible event log for Kubernetes."""
