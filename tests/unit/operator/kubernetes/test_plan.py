import copy
from typing import Any

from tests.harness.operator.kubernetes.builders import UID, blueprint_of_spec, broker_config

from strandline_cluster.model import Object
from strandline_operator.kubernetes.objects import children
from strandline_operator.kubernetes.plan import (
    Apply,
    Blocked,
    Key,
    Remove,
    difference,
    key_of,
    plan,
    stamped,
)

Steps = list[Apply | Remove | Blocked]


def as_stored(obj: Object) -> Object:
    """Return an object as the API server gives it back: stamped, with more fields and in its own spelling."""
    stored = copy.deepcopy(stamped(obj))
    stored["metadata"] |= {
        "uid": f"uid-of-{obj['metadata']['name']}",
        "resourceVersion": "7",
        "generation": 1,
    }
    if obj["kind"] == "Service":
        stored["spec"]["sessionAffinity"] = "None"
        for port in stored["spec"]["ports"]:
            port["nodePort"] = 31000
    return stored


def store(objects: list[Object]) -> dict[Key, Object]:
    return {key_of(obj): as_stored(obj) for obj in objects}


SPEC: dict[str, Any] = {"listeners": [{"name": "NODES", "port": 9094, "type": "NodePort"}]}


def test_missing_objects_are_created_in_order_with_the_stateful_set_last() -> None:
    desired = children(blueprint_of_spec(SPEC))
    steps = plan(desired, {}, UID)
    assert [step.reason for step in steps if isinstance(step, Apply)] == ["missing"] * len(desired)
    assert [key_of(step.object) for step in steps if isinstance(step, Apply)] == [
        key_of(one) for one in desired
    ]
    assert desired[-1]["kind"] == "StatefulSet"


def test_nothing_is_written_where_nothing_differs() -> None:
    desired = children(blueprint_of_spec(SPEC))
    assert plan(desired, store(desired), UID) == []


def test_an_amount_in_another_spelling_is_no_difference() -> None:
    desired = children(blueprint_of_spec(SPEC))
    observed = store(desired)
    container = observed["StatefulSet", "demo-broker"]["spec"]["template"]["spec"]["containers"][0]
    container["resources"]["requests"] = {"cpu": "0.1", "memory": "262144Ki"}
    assert plan(desired, observed, UID) == []


def test_changes_by_another_writer_are_reverted() -> None:
    desired = children(blueprint_of_spec(SPEC))
    observed = store(desired)
    observed["Service", "demo-brokers"]["spec"]["publishNotReadyAddresses"] = False
    (step,) = plan(desired, observed, UID)
    assert isinstance(step, Apply)
    assert step.reason == "changed by another writer: spec.publishNotReadyAddresses"


def test_a_field_that_is_no_longer_wanted_shows_though_every_wanted_one_is_there() -> None:
    before = children(blueprint_of_spec({"rack": {"topologyKey": "zone"}}))[-1]
    after = copy.deepcopy(before)
    del after["spec"]["template"]["spec"]["topologySpreadConstraints"]
    assert difference(stamped(after), as_stored(before)) == "desired state changed"


def test_only_services_and_policies_are_removed() -> None:
    observed = store(children(blueprint_of_spec(SPEC)))
    steps = plan([], observed, UID)
    assert {step.kind for step in steps if isinstance(step, Remove)} == {"Service", "NetworkPolicy"}
    assert all(isinstance(step, Remove) for step in steps)


def test_services_of_a_listener_that_is_gone_go() -> None:
    observed = store(children(blueprint_of_spec(SPEC)))
    steps = plan(children(blueprint_of_spec({})), observed, UID)
    removed = sorted(step.name for step in steps if isinstance(step, Remove))
    assert removed == ["demo-bootstrap-nodes", *(f"demo-broker-{i}-nodes" for i in range(3))]


def test_foreign_objects_are_not_modified() -> None:
    desired = children(blueprint_of_spec({}))
    observed = store(desired)
    observed["Service", "demo-bootstrap"]["metadata"] = {"name": "demo-bootstrap"}
    broker_config(observed.values())["metadata"]["ownerReferences"][0]["uid"] = "former"
    assert plan(desired, observed, UID) == [
        Blocked(*key_of(broker_config(observed.values())), leaving=True),
        Blocked("Service", "demo-bootstrap", leaving=False),
    ]


def test_restored_objects_are_adopted_unless_they_are_not_the_operators() -> None:
    desired = children(blueprint_of_spec(SPEC))
    observed = store(desired)
    for obj in observed.values():
        del obj["metadata"]["ownerReferences"]
    assert [step.object for step in plan(desired, observed, UID)] == [*map(stamped, desired)]

    observed["Role", "demo-broker"]["metadata"]["labels"]["strandline.io/cluster"] = "other"
    observed["RoleBinding", "demo-broker"]["metadata"]["annotations"] = {}
    observed["StatefulSet", "demo-broker"]["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    blocked = [step.kind for step in plan(desired, observed, UID) if isinstance(step, Blocked)]
    assert blocked == ["Role", "RoleBinding", "StatefulSet"]
