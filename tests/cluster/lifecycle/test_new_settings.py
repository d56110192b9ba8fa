"""A setting that the brokers' version rejects waits for their upgrade, in whichever order Git applies the changes."""

from __future__ import annotations

import pytest
from tests.harness.operator.clusters.fake_brokers import OLD_IMAGE, OLD_IMAGE_WITHOUT_VERSION
from tests.harness.operator.clusters.fake_kubernetes import NAME
from tests.harness.operator.clusters.production_stage import WITH_TAILS, WITHOUT_TAILS, on_production
from tests.harness.operator.kubernetes.builders import SETTINGS

from strandline_cluster.model import CLUSTER
from strandline_operator.kubernetes import chosen_settings

TAIL_INTERVAL = "tiering_tail_interval_ms"


def tail_intervals(stage):
    return [stage.brokers.settings_of(broker_id).get(TAIL_INTERVAL) for broker_id in stage.brokers.runs]


async def change(stage, **fields):
    await stage.patch_spec(CLUSTER, NAME, **fields)
    await stage.wait(3)


@pytest.mark.parametrize("image", [OLD_IMAGE, OLD_IMAGE_WITHOUT_VERSION])
def test_a_setting_that_arrives_before_the_image_stops_no_broker(image):
    async def scenario(stage):
        await change(stage, brokerConfig=WITH_TAILS)
        await stage.wait(15)
        assert not stage.stops
        assert f"{TAIL_INTERVAL}: {image} does not support it" in stage.conditions()["Stalled"]

        await change(stage, image=SETTINGS.image)
        await stage.until(stage.is_finished)
        assert tail_intervals(stage) == [10_000] * 3
        assert stage.stops == [(0, "update"), (1, "update"), (2, "update")]

    on_production(scenario, fields={"image": image, "brokerConfig": WITHOUT_TAILS}, address_wait_s=0)


def test_a_rollback_that_keeps_the_setting_finishes_without_it():
    async def scenario(stage):
        await change(stage, image=OLD_IMAGE)
        await stage.until(lambda: tail_intervals(stage) == [None] * 3, limit_s=60)
        assert TAIL_INTERVAL in stage.conditions()["InvalidConfig"]

    on_production(scenario, address_wait_s=0)


def test_a_setting_that_the_former_operator_rejected_applies_after_its_upgrade(monkeypatch):
    parse_setting = chosen_settings.parse_setting

    def parse_like_former_operator(name, value):
        if name == TAIL_INTERVAL:
            raise ValueError(f"unknown setting {name}")
        return parse_setting(name, value)

    async def scenario(stage):
        with monkeypatch.context() as patch:
            patch.setattr(chosen_settings, "parse_setting", parse_like_former_operator)
            await change(stage, brokerConfig=WITH_TAILS)
        stage.change_operator(image="example.org/strandline:1.2.4")
        await stage.until(lambda: tail_intervals(stage) == [10_000] * 3, limit_s=60)
        await stage.until(stage.is_finished)

        stage.change_operator(image="example.org/strandline:1.2.5")
        await stage.wait(15)
        assert len(stage.stops) == 3

    on_production(scenario, fields={"brokerConfig": WITHOUT_TAILS}, address_wait_s=0)
