"""The simulator's tables of excuses and severities agree with its checks, its mutants and its README."""

import ast

import pytest
from tests.simulation import excuse_table
from tests.simulation.excuses import Excuse
from tests.simulation.mirroring.mutants import MIRROR_MUTANTS
from tests.simulation.mutants import MUTANTS
from tests.simulation.severity import STATUS_RULES, TIMING_RULES


@pytest.fixture(scope="module")
def nodes():
    """The syntax nodes of the checks and clients."""
    paths = excuse_table.README.parent.rglob("*.py")
    sources = (path for path in paths if not path.name.endswith(("mutants.py", "severity.py", "summary.py")))
    return [node for path in sources for node in ast.walk(ast.parse(path.read_text()))]


def test_the_readme_has_the_current_excuses():
    readme = excuse_table.README.read_text()
    assert readme == excuse_table.with_current_table(readme), "run `python -m tests.simulation.excuse_table`"


def test_every_excuse_is_used_by_a_check(nodes):
    attributes = (
        node for node in nodes if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name)
    )
    assert {node.attr for node in attributes if node.value.id == "Excuse"} == set(Excuse.__members__)


def test_every_excuse_that_can_hide_a_loss_has_a_mutant():
    assert [excuse.name for excuse in Excuse if excuse.value.can_hide_loss and not excuse.value.mutants] == []


def test_the_mutants_of_the_excuses_exist():
    named = {name for excuse in Excuse for name in excuse.value.mutants}
    assert named - MUTANTS.keys() - MIRROR_MUTANTS.keys() == set()


def test_every_rule_of_timing_or_status_is_reported_by_a_check(nodes):
    constants = {node.value for node in nodes if isinstance(node, ast.Constant)}
    assert (TIMING_RULES | STATUS_RULES) - constants == set()
