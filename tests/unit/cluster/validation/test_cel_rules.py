"""The CEL rules as `strandline dev` evaluates them.

`tests/kubernetes/test_cel_rules.py` runs the same cases on an API server.
"""

from typing import Any

import pytest
from tests.harness.operator.rule_cases import CASES, Case

from strandline_cluster.validation import config_rules
from strandline_cluster.validation.manifests import validate
from strandline_cluster.validation.schema import ManifestError, definitions


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_rules(case: Case) -> None:
    old = case.base if case.update else None
    if case.refusal is None:
        validate(case.object(), old)
        return
    with pytest.raises(ManifestError) as caught:
        validate(case.object(), old)
    assert case.refusal in str(caught.value)
    if case.update:
        validate(case.object())  # alone it is fine


def test_every_rule_has_a_case_that_it_rejects() -> None:
    def rules(node: Any) -> list[dict[str, str]]:
        if isinstance(node, list):
            return [rule for item in node for rule in rules(item)]
        if not isinstance(node, dict):
            return []
        own = list(node.get("x-kubernetes-validations", ()))
        return own + [rule for value in node.values() for rule in rules(value)]

    refusals = {case.refusal for case in CASES if case.refusal}
    for kind in ("Cluster", "Topic", "User"):
        of_settings = [
            rule["message"] for rule in config_rules.rules(config_rules.TABLES.get(kind, {}))
        ]  # have their own test
        for rule in rules(definitions()[kind].schema):
            if rule["message"] not in of_settings:
                assert any(refusal in rule["message"] for refusal in refusals), rule
