"""The inputs of a search depend only on its depth and its seed."""

import runpy
import sys
import types

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.harness import search


@pytest.fixture
def load(monkeypatch):
    """Return a new copy of the module, as a run with this depth and seed would load it."""

    def load_copy(depth, seed):
        monkeypatch.setenv("STRANDLINE_DEPTH", depth)
        monkeypatch.setenv("STRANDLINE_SEED", str(seed))
        return types.SimpleNamespace(**runpy.run_path(search.__file__))

    return load_copy


def test_a_slice_is_a_repeatable_part_of_the_full_search(load):
    full, part = load("full", 2), load("slice", 2)
    assert (full.seeds(10, in_slice=3), part.seeds(10, in_slice=3)) == (range(20, 30), range(20, 23))
    assert (full.examples(300).max_examples, part.examples(300).max_examples) == (300, 60)
    assert full.sample(range(100), in_slice=5) == list(range(100))
    chosen = part.sample(range(100), in_slice=5)
    assert len(chosen) == 5
    assert chosen == part.sample(range(100), in_slice=5)
    assert chosen != load("slice", 3).sample(range(100), in_slice=5)


def test_importing_a_module_does_not_change_the_examples(tmp_path_factory, monkeypatch):
    def drawn():
        values = []

        @given(st.lists(st.integers(), min_size=50, max_size=50))
        def collect(value):
            values.append(value)

        collect()
        return values

    before = drawn()
    source = tmp_path_factory.mktemp("source") / "literals.py"
    source.write_text("LIMITS = 123_456_789, 987_654_321\n")
    module = types.ModuleType("literals")
    module.__file__ = str(source)
    monkeypatch.setitem(sys.modules, "literals", module)
    assert drawn() == before
