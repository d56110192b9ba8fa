"""A check that a running cluster overtakes every time reports neither damage nor health."""

import asyncio
import contextlib
import logging
import math
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from tests.harness.tiered.bucket_support import OLD, ORDERS, put_topic
from tests.harness.tiered.overtaken_points import OvertakenPoints
from tests.harness.tiered.stored_tails import name_of

from strandline_broker.backup.writer.publisher import PointPublisher
from strandline_cli.commands import tier
from strandline_tiered.formats.keys import points_prefix, tails_prefix
from strandline_tiered.reading.verify import PointCheck, Verifier


def bucket(replacements=math.inf):
    store = OvertakenPoints(replacements)
    asyncio.run(put_topic(store, ORDERS, 1))
    asyncio.run(store.store_next_point())
    return store


@pytest.mark.parametrize(("replacements", "is_confirmed"), [(4, True), (5, False)])
def test_damage_is_confirmed_only_if_one_of_five_points_outlasts_its_check(replacements, is_confirmed):
    findings = []
    check = asyncio.run(Verifier(bucket(replacements), findings.append).check_point(OLD))
    assert check == PointCheck(name_of(50), is_confirmed)
    assert [finding.is_damage for finding in findings] == ([True] if is_confirmed else [])


def test_the_command_names_the_unconfirmed_point_and_tails_and_fails(monkeypatch, tmp_path):
    store = bucket()
    opened_as_of = tier.opened_as_of

    @contextlib.asynccontextmanager
    async def opened(*arguments):
        async with opened_as_of(*arguments) as view:
            yield view._replace(store=store)

    monkeypatch.setattr(tier, "opened_as_of", opened)
    result = CliRunner().invoke(tier.tier, ["verify", "--bucket", str(tmp_path)])
    assert f"UNCONFIRMED {points_prefix(OLD)}: the restore point could not be verified" in result.output
    assert f"UNCONFIRMED {tails_prefix(OLD)}: the newest tails could not be verified" in result.output
    assert (result.exit_code, result.output.rpartition("; ")[2]) == (1, "0 damaged, 2 unconfirmed\n")


def test_the_scrub_warns_and_retracts_nothing(caplog):
    tiering = SimpleNamespace(store=bucket(), cluster_id=OLD)
    publisher = PointPublisher(
        SimpleNamespace(broker_id=0), tiering, None, order=None, view=None, store=None, clock=None
    )
    with caplog.at_level(logging.WARNING):
        assert asyncio.run(publisher.find_damage(name_of(10))) == ""
    assert "could not verify the restore point" in caplog.text
