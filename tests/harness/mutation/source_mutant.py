"""Breaks one rule of the product by changing the source of a function, so that the mutant keeps all its other behaviour."""

import inspect
import textwrap


def mutate(monkeypatch, owner, name, original, replacement):
    """Replace the text `original` in a function, method or property of `owner`, which must not be compiled."""
    member = inspect.getattr_static(owner, name)
    function = member.fget if isinstance(member, property) else getattr(member, "__func__", member)
    source = textwrap.dedent(inspect.getsource(function))
    assert original in source, f"{name} no longer contains {original}"
    defined = {}
    exec(source.replace(original, replacement), function.__globals__, defined)
    monkeypatch.setattr(owner, name, defined[name])
