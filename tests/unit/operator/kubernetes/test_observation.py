"""Which parts of a running Cluster an operator upgrade preserves, and which it changes."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.harness.operator.kubernetes.builders import (
    SETTINGS,
    blueprint_of_spec,
    broker_config,
    cluster_of,
    named,
)

from strandline_cluster.model import Cluster, ClusterState, Leaving, Object
from strandline_operator.controller.brokers.scaling import broker_count, may_remove
from strandline_operator.kubernetes.addresses import disallowed_rack_key
from strandline_operator.kubernetes.blueprint import Blueprint, blueprint_of
from strandline_operator.kubernetes.objects import children, config_map, pod_template
from strandline_operator.kubernetes.origin import NOT_IN_PODS, changed_by_operator
from strandline_operator.kubernetes.plan import key_of, plan
from strandline_operator.kubernetes.settings import OperatorSettings

NEXT = replace(SETTINGS, image="example.org/strandline:1.3.0")


def cluster(generation: int = 1, **spec: Any) -> Cluster:
    found = cluster_of(spec)
    meta = replace(found.meta, generation=generation)
    return replace(found, meta=meta, status={"observedGeneration": generation})


def built(
    one: Cluster, settings: OperatorSettings, observed: dict[Any, Object], running: Iterable[Object] = ()
) -> tuple[Blueprint, dict[Any, Object]]:
    blueprint = blueprint_of(one, "shop", settings, observed, running)
    steps: Any = plan(children(blueprint), observed, one.uid)
    return blueprint, observed | {key_of(step.object): step.object for step in steps}


def template(observed: dict[Any, Object]) -> Any:
    return observed["StatefulSet", "demo-broker"]["spec"]["template"]


def test_another_operator_changes_no_pod() -> None:
    _, first = built(cluster(), SETTINGS, {})
    # Another version would write both otherwise.
    template(first)["spec"]["terminationGracePeriodSeconds"] = 7
    broker_config(first.values())["data"]["broker.yaml"] = "old: true"
    blueprint, second = built(cluster(), NEXT, first)
    assert blueprint.image == SETTINGS.image
    assert template(second) == template(first)
    assert broker_config(second.values())["data"] == {"broker.yaml": "old: true"}
    assert built(cluster(), NEXT, second)[1] == second, "nor later"


def test_a_stateful_set_from_an_earlier_operator_is_unchanged() -> None:
    _, first = built(cluster(), SETTINGS, {})
    del first["StatefulSet", "demo-broker"]["metadata"]["annotations"]["strandline.io/built-from"]
    template(first)["spec"]["terminationGracePeriodSeconds"] = 7
    assert template(built(cluster(), NEXT, first)[1]) == template(first)


def test_a_changed_cluster_is_rebuilt_with_its_current_image() -> None:
    _, first = built(cluster(), SETTINGS, {})
    blueprint, second = built(cluster(2, flush="Replicated"), NEXT, first)
    assert blueprint.image == SETTINGS.image
    assert template(second) != template(first)
    assert not changed_by_operator(second["StatefulSet", "demo-broker"])


def test_a_cluster_names_its_image_or_follows_the_operator() -> None:
    _, first = built(cluster(upgradePolicy="WithOperator"), SETTINGS, {})
    blueprint, second = built(cluster(upgradePolicy="WithOperator"), NEXT, first)
    assert blueprint.image == NEXT.image
    assert changed_by_operator(second["StatefulSet", "demo-broker"])
    named, third = built(cluster(2, image="example.org/mine:1"), NEXT, second)
    assert named.image == "example.org/mine:1"
    assert not changed_by_operator(third["StatefulSet", "demo-broker"])


def test_other_values_of_the_installation_reach_every_cluster() -> None:
    _, first = built(cluster(), SETTINGS, {})
    larger = replace(NEXT, resources={"requests": {"memory": "1Gi"}})
    blueprint, second = built(cluster(), larger, first)
    assert blueprint.image == SETTINGS.image
    assert template(second)["spec"]["containers"][0]["resources"] == larger.resources
    assert changed_by_operator(second["StatefulSet", "demo-broker"])
    assert changed_by_operator(built(cluster(), larger, second)[1]["StatefulSet", "demo-broker"]), (
        "until it is done"
    )


def test_pods_remember_the_image_when_the_stateful_set_is_gone() -> None:
    pod = {
        "metadata": {"labels": {"apps.kubernetes.io/pod-index": "0"}},
        "spec": {"containers": [{"name": "broker", "image": "example.org/strandline:1.0.0"}]},
    }
    assert blueprint_of(cluster(), "shop", NEXT, {}, [pod]).image == "example.org/strandline:1.0.0"


def pods(*images: str, ready: bool = True) -> list[Object]:
    return [
        {
            "metadata": {"labels": {"apps.kubernetes.io/pod-index": str(broker_id)}},
            "spec": {"containers": [{"name": "broker", "image": image}]},
            "status": {"containerStatuses": [{"name": "broker", "ready": ready}]},
        }
        for broker_id, image in enumerate(images)
    ]


def test_removing_the_image_override_restores_the_previous_image() -> None:
    old, new = SETTINGS.image, "example.org/bad:1"
    _, first = built(cluster(replicas=2), SETTINGS, {}, pods(old, old))
    _, first = built(cluster(replicas=2), SETTINGS, first, pods(old, old))
    named, second = built(cluster(2, replicas=2, image=new), SETTINGS, first, pods(old, old))
    assert named.image == new
    for found in (pods(new, old), pods(new, old, ready=False)):
        back, third = built(cluster(3, replicas=2), SETTINGS, second, found)
        assert back.image == old
        assert built(cluster(3, replicas=2), SETTINGS, third, found)[0].image == old, "and stays so"
    # Once all brokers run with it, it is the Cluster's.
    _, done = built(cluster(2, replicas=2, image=new), SETTINGS, second, pods(new, new))
    assert built(cluster(3, replicas=2), SETTINGS, done, pods(new, new))[0].image == new


def test_racks_that_are_in_use_stay_though_their_label_is_not_for_new_clusters() -> None:
    spec = {"rack": {"topologyKey": "example.org/shelf"}}
    _, first = built(cluster(**spec), replace(SETTINGS, rack_keys=("example.org/shelf",)), {})
    assert disallowed_rack_key(built(cluster(**spec), SETTINGS, first)[0]) == ""
    assert disallowed_rack_key(built(cluster(**spec), SETTINGS, {})[0]) == "example.org/shelf"
    other = {"rack": {"topologyKey": "example.org/owner"}}
    assert disallowed_rack_key(built(cluster(2, **other), SETTINGS, first)[0]) == "example.org/owner"


def test_a_disallowed_rack_label_stays_disallowed_on_later_passes() -> None:
    spec = {"rack": {"topologyKey": "example.org/owner"}}
    observed: dict[Any, Object] = {}
    for _ in range(3):
        blueprint, observed = built(cluster(**spec), SETTINGS, observed)
        assert disallowed_rack_key(blueprint) == "example.org/owner"


def test_scaling_and_what_is_not_in_pods_restart_no_broker_under_another_operator() -> None:
    _, first = built(cluster(), SETTINGS, {})
    template(first)["spec"]["terminationGracePeriodSeconds"] = 7  # another version would write it otherwise
    second = built(cluster(), NEXT, first)[1]
    scaled, third = built(
        cluster(2, replicas=5, config={"retention.ms": "1"}, tenants=[{"namespace": "shop"}]), NEXT, second
    )
    assert third["StatefulSet", "demo-broker"]["spec"]["replicas"] == scaled.replicas == 5
    assert template(third) == template(first)
    assert template(built(cluster(3, replicas=5, flush="Replicated"), NEXT, third)[1]) != template(first)


@pytest.mark.parametrize("field", sorted(NOT_IN_PODS))
def test_these_fields_do_not_affect_pods(field: str) -> None:
    values: dict[str, Any] = {
        "replicas": 4,
        "suspended": True,
        "rebalance": "Manual",
        "bootstrap": {"fromBucket": "IfPresent"},
        "cordonedBrokers": [1],
        "drainedBrokers": [1],
        "config": {"retention.ms": "1"},
        "kafkaAdmin": "None",
        "retentionGracePeriod": "1h",
        "deletionPolicy": "Delete",
        "networkPolicy": {"clients": []},
        "storage": {"size": "99Gi"},
        "tenants": [{"namespace": "shop"}],
        "certificateAuthority": {"secretName": "own"},
    }
    before, after = (blueprint_of_spec(spec) for spec in ({}, {field: values[field]}))
    assert pod_template(before) == pod_template(after)
    assert config_map(before) == config_map(after)


def leaving(*removing: int, others: Iterable[int] = ()) -> ClusterState:
    entries = {broker_id: Leaving(1) for broker_id in others}
    return ClusterState(
        "demo", leaving=entries | {broker_id: Leaving(1, removing=True) for broker_id in removing}
    )


def test_brokers_go_from_the_highest_number_down_when_they_may() -> None:
    assert broker_count(None, 3, 5) == 5
    assert broker_count(leaving(others=(3, 4)), 3, 5) == 5
    assert broker_count(leaving(3, others=(4,)), 3, 5) == 5, "4 stands above it"
    assert broker_count(leaving(4, others=(3,)), 3, 5) == 4
    assert broker_count(leaving(3, 4), 3, 5) == 3
    assert broker_count(leaving(4), 5, 5) == 4, "wanted again, it has to end first"
    assert broker_count(leaving(), 7, 3) == 7
    assert broker_count(leaving(others=(3, 4)), 3, 0) == 5, "nothing runs, and they have records"
    assert broker_count(leaving(4), 3, 0) == 3


@given(st.integers(1, 8), st.integers(0, 8), st.dictionaries(st.integers(0, 8), st.booleans()))
def test_the_stateful_set_drops_only_removable_brokers(
    wanted: int, before: int, entries: dict[int, bool]
) -> None:
    state = ClusterState("demo", leaving={broker_id: Leaving(1, gone) for broker_id, gone in entries.items()})
    after = broker_count(state, wanted, before)
    assert all(may_remove(state, broker_id) for broker_id in range(after, before))
    assert after >= wanted or any(entries.values())


def test_a_removed_broker_keeps_its_permissions_until_its_pod_is_gone() -> None:
    observed = built(cluster(replicas=5), SETTINGS, {})[1]
    five = pods(*[SETTINGS.image] * 5)
    state = leaving(3, 4)
    for running, names in ((five, 5), (five[:4], 4), (five[:3], 3)):
        blueprint = blueprint_of(cluster(2, replicas=3), "shop", SETTINGS, observed, running, state)
        assert blueprint.replicas == 3
        rules = named(children(blueprint), "Role", "demo-broker")["rules"]
        (leases,) = [
            rule["resourceNames"]
            for rule in rules
            if rule["resources"] == ["leases"] and "resourceNames" in rule
        ]
        assert len(leases) == names


def test_the_image_is_known_to_work_though_one_pod_has_no_machine() -> None:
    old, new = SETTINGS.image, "example.org/good:2"
    _, first = built(cluster(replicas=2), SETTINGS, {}, pods(old, old))
    waiting = {**pods(new)[0], "status": {}}
    waiting["metadata"] = {"labels": {"apps.kubernetes.io/pod-index": "2"}}
    running = [*pods(new, new), waiting]
    _, second = built(cluster(2, replicas=3, image=new), SETTINGS, first, running)
    _, third = built(cluster(2, replicas=3, image=new), SETTINGS, second, running)
    assert built(cluster(3, replicas=3), SETTINGS, third, running)[0].image == new
