"""Fails a test that patches a hot module, because compiled callers would ignore the patch and the test would prove nothing.

The guard always applies in the compiled form. In the uncompiled form it applies inside `guarded`, which surrounds every
test and schedule that must also run compiled. tests/README.md lists the seams to use instead.
"""

import contextlib
import importlib
import operator
from annotationlib import Format, get_annotations
from collections.abc import Iterator
from functools import cache
from itertools import chain
from types import ModuleType

from strandline_broker.compiled.form import FORM, HOT_MODULES

_is_active = FORM == "compiled"


class HotPatchError(AssertionError):
    """A test has replaced something that compiled code does not look up."""

    def __init__(self, what: str) -> None:
        super().__init__(
            f"compiled code ignores a patch of {what}. Use a seam (tests/README.md), or run a mutant uncompiled."
        )


def check_patch(owner: object, name: str) -> None:
    """Raise HotPatchError if the guard applies, and compiled code would ignore a new value of this attribute."""
    if _is_active and _is_bound_at_compile_time(owner, name):
        raise HotPatchError(f"{getattr(owner, '__name__', type(owner).__name__)}.{name}")


def _is_bound_at_compile_time(owner: object, name: str) -> bool:
    if isinstance(owner, ModuleType):
        return owner.__name__ in HOT_MODULES or _is_inlined(owner, name)
    if isinstance(owner, type):
        return owner.__module__ in HOT_MODULES or _is_inlined(owner, name)
    # The fields of an instance can be assigned in both forms, but its methods cannot.
    return type(owner).__module__ in HOT_MODULES and callable(getattr(type(owner), name, None))


def _is_inlined(owner: ModuleType | type, name: str) -> bool:
    """Return whether a hot module can read a `Final` constant as `owner.name`, which mypyc replaces with the value.

    After `from owner import name`, a hot module misses the patch in both forms alike. No module reads another
    module's private names.
    """
    if name.startswith("_") or "Final" not in get_annotations(owner, format=Format.STRING).get(name, ""):
        return False
    return any(value is owner for module in _hot_modules() for value in vars(module).values())


@contextlib.contextmanager
def guarded() -> Iterator[None]:
    """Apply the guard during the block. At its end, raise HotPatchError for plain assignments that are still in place."""
    global _is_active
    before = _current_definitions()
    was_active, _is_active = _is_active, True
    try:
        yield
    finally:
        _is_active = was_active
    after = _current_definitions()
    if after is before:
        return
    replaced = [name for name, value in before.items() if after.get(name) is not value]
    if replaced:
        raise HotPatchError(", ".join(replaced))


@cache
def _hot_modules() -> list[ModuleType]:
    return [importlib.import_module(name) for name in HOT_MODULES]


class _Snapshot:
    """The definitions, and the namespaces that they come from. Comparing those is much faster than a new search."""

    def __init__(self) -> None:
        self.definitions = _definitions()
        classes = [value for value in self.definitions.values() if isinstance(value, type)]
        self._namespaces = [vars(owner) for owner in dict.fromkeys([*_hot_modules(), *classes])]
        self._names = list(chain.from_iterable(self._namespaces))
        self._values = list(self._current_values())

    def is_current(self) -> bool:
        has_same_names = list(chain.from_iterable(self._namespaces)) == self._names
        return has_same_names and all(map(operator.is_, self._current_values(), self._values, strict=False))

    def _current_values(self) -> Iterator[object]:
        return chain.from_iterable(namespace.values() for namespace in self._namespaces)


_snapshot = cache(_Snapshot)


def _current_definitions() -> dict[str, object]:
    if not _snapshot().is_current():
        _snapshot.cache_clear()
    return _snapshot().definitions


def _definitions() -> dict[str, object]:
    """Return the functions, classes, methods, properties and constants of the hot modules, by their full names."""
    definitions: dict[str, object] = {}
    for module in _hot_modules():
        for name, value in vars(module).items():
            # Other callables may change, because mypyc stores a function's local imports in its module.
            if name.isupper() or (callable(value) and getattr(value, "__module__", None) in HOT_MODULES):
                definitions[f"{module.__name__}.{name}"] = value
            if isinstance(value, type) and value.__module__ == module.__name__:
                for member_name, member in vars(value).items():
                    definitions[f"{module.__name__}.{name}.{member_name}"] = member
    return definitions
