"""Kubernetes runs a rule with `oldSelf` only if both objects have its field, so an optional field can evade its rules."""

from collections.abc import Iterator

import yaml

# The optional fields that have such rules on or below them, and why adding or removing the field evades none.
REVIEWED = {
    "clusters.spec.storage": "the rules on spec cover the class and the size",
    "clusters.spec.storage.className": "the same",
    "clusters.spec.listeners": "a new listener has a new Service",
    "clusters.spec.tiering": "it may be added, and a rule on spec forbids its removal",
    "clusters.spec.tiering.account": "the immutable provider requires or forbids it",
}


def optional_guarded_fields(schema: dict, path: str, optional: tuple[str, ...] = ()) -> Iterator[str]:
    for rule in schema.get("x-kubernetes-validations", ()):
        if "oldSelf" in rule["rule"] and not rule.get("optionalOldSelf"):
            yield from optional
    if "items" in schema:
        yield from optional_guarded_fields(schema["items"], path, optional)
    for name, child in schema.get("properties", {}).items():
        is_present = name in schema.get("required", ()) or "default" in child
        child_path = f"{path}.{name}"
        yield from optional_guarded_fields(
            child, child_path, optional if is_present else (*optional, child_path)
        )


def test_no_transition_rule_depends_on_an_unreviewed_optional_field(request):
    fields = set()
    for file in (request.config.rootpath / "crds").glob("*.yaml"):
        (version,) = yaml.load(file.read_text(), yaml.CSafeLoader)["spec"]["versions"]
        fields.update(optional_guarded_fields(version["schema"]["openAPIV3Schema"], file.stem))
    assert fields == REVIEWED.keys()
