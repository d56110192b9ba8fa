"""The commands get the lost records of hundreds of groups within the timeout of each request."""

from types import SimpleNamespace

import click

from strandline_cli.client.admin.groups import Group
from strandline_cli.client.admin.losses import coordinator_counts

COUNTING_S_PER_GROUP = 0.05
"""A busy coordinator needs about this long for a group with hundreds of offsets."""


def test_the_losses_of_hundreds_of_groups_are_known():
    def read_configs(_broker_id, _resource, names, keys, timeout_s):
        if len(names) * COUNTING_S_PER_GROUP > timeout_s:
            raise click.ClickException("no response")
        return {name: dict.fromkeys(keys, "0") for name in names}

    groups = [Group(f"g{number}", "classic", "empty", 0, "", []) for number in range(500)]
    assert len(coordinator_counts(SimpleNamespace(read_configs=read_configs), groups)) == 500
