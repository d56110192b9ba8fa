"""Only the full search runs every mutant, so this test notices sooner that one no longer fits the product."""

import inspect
from annotationlib import Format

import pytest
from tests.simulation.mirroring.mutants import MIRROR_MUTANTS
from tests.simulation.mutants import MUTANTS

ALL_MUTANTS = MUTANTS | MIRROR_MUTANTS


@pytest.mark.parametrize("name", ALL_MUTANTS)
def test_a_replacement_accepts_the_required_arguments_of_its_original(name):
    for owner, attribute, replacement in ALL_MUTANTS[name].patches():
        original = inspect.getattr_static(owner, attribute)
        if not (inspect.isfunction(original) and inspect.isfunction(replacement)):
            continue
        required = [
            parameter
            for parameter in inspect.signature(original, annotation_format=Format.STRING).parameters.values()
            if parameter.default is parameter.empty
        ]
        positional = [None for parameter in required if parameter.kind <= parameter.POSITIONAL_OR_KEYWORD]
        keywords = {
            parameter.name: None for parameter in required if parameter.kind is parameter.KEYWORD_ONLY
        }
        inspect.signature(replacement, annotation_format=Format.STRING).bind_partial(*positional, **keywords)
