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
    for old_path, new_path in (
        MOVED | {"strandline_broker.cluster.model.lease": "strandline_cluster.model.lease"}
    ).items():
        assert import_module(old_path) is import_module(new_path)
        assert import_module(old_path).__spec__.name == new_path


@pytest.mark.parametrize(
    "name", ["strandline_broker.cluster.reasons", "strandline_broker.cluster.model.typo"]
)
def test_a_path_that_never_existed_is_not_found(name):
    with pytest.raises(ModuleNotFoundError, match=name):
        import_module(name)
