"""The Python names that released pages cite stay importable."""

from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name

import pytest

from strandline_cluster.old_paths import MOVED


def test_the_names_on_released_pages_of_limits_resolve():
    for name in (Path(__file__).with_name("data") / "released_names.txt").read_text().split():
        assert resolve_name(name) is not None


def test_an_old_path_gives_the_moved_module_itself():
    modules = [(parent, child) for parent, children in MOVED.items() for child in children]
    modules += [("strandline_broker.cluster", "model.lease"), ("strandline_operator", "validation.schema")]
    for parent, child in modules:
        module = import_module(f"{parent}.{child}")
        assert module is import_module(f"strandline_cluster.{child}")
        assert module.__spec__.name == f"strandline_cluster.{child}"


@pytest.mark.parametrize(
    "name", ["strandline_broker.cluster.reasons", "strandline_broker.cluster.model.typo"]
)
def test_a_path_that_never_existed_is_not_found(name):
    with pytest.raises(ModuleNotFoundError, match=name):
        import_module(name)
