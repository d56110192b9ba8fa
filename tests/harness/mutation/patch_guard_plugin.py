"""Applies `patch_guard` to pytest's `monkeypatch`, to `unittest.mock.patch`, and to the tiers that also run compiled."""

import contextlib
import pkgutil
from collections.abc import Callable, Generator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from tests.harness.mutation.patch_guard import check_patch, guarded

from strandline_broker.compiled.form import FORM

_RUN_IN_BOTH_FORMS = [
    Path(__file__).parents[2] / name
    for name in ("cluster", "system", "foreign", "deep/test_power_loss.py", "deep/test_decoders.py")
]


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", "hot_mutant: breaks a hot module on purpose, so it runs only uncompiled"
    )
    enter = mock._patch.__enter__

    def checked_enter(patch: Any) -> Any:
        check_patch(patch.getter(), patch.attribute)
        return enter(patch)

    patches = pytest.MonkeyPatch()
    config.add_cleanup(patches.undo)
    patches.setattr(mock._patch, "__enter__", checked_enter)
    for name in ("setattr", "delattr"):
        patches.setattr(pytest.MonkeyPatch, name, _checked(getattr(pytest.MonkeyPatch, name)))


def _checked(method: Callable[..., None]) -> Callable[..., None]:
    def checked_method(patches: pytest.MonkeyPatch, target: object, *arguments: Any, **keywords: Any) -> None:
        if isinstance(target, str):
            owner_name, _, name = target.rpartition(".")
            check_patch(pkgutil.resolve_name(owner_name), name)
        else:
            check_patch(target, arguments[0] if arguments else keywords["name"])
        method(patches, target, *arguments, **keywords)

    return checked_method


def pytest_report_header() -> str:
    return f"strandline: {FORM} form"


def pytest_itemcollected(item: pytest.Item) -> None:
    if FORM == "compiled" and item.get_closest_marker("hot_mutant"):
        item.add_marker(pytest.mark.skip(reason="a mutant of a hot module needs the uncompiled form"))


def _guard_of(item: pytest.Item) -> contextlib.AbstractContextManager[None]:
    runs_compiled = FORM == "compiled" or any(map(item.path.is_relative_to, _RUN_IN_BOTH_FORMS))
    if runs_compiled and not item.get_closest_marker("hot_mutant"):
        return guarded()
    return contextlib.nullcontext()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None]:
    with _guard_of(item):
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    with _guard_of(item):
        return (yield)
