"""Counts and lists of names, as they appear in messages and statuses. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence


def plural(count: int, noun: str) -> str:
    """Return `1 broker` or `2 brokers`."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def first_names(names: Sequence[str], limit: int = 5) -> str:
    """Return `a, b`, or `a, b, c, d, e and 7 more`."""
    text = ", ".join(names[:limit])
    if len(names) > limit:
        text += f" and {len(names) - limit} more"
    return text


def name_brokers(ids: Iterable[int], limit: int = 5) -> str:
    """Return `broker 1`, `brokers 0 and 2`, or `brokers 0, 1, 2, 3, 4 and 7 more`."""
    names = list(map(str, ids))
    if not names:
        return "no broker"
    if len(names) > limit:
        names = [*names[:limit], f"{len(names) - limit} more"]
    if len(names) == 1:
        return f"broker {names[0]}"
    return f"brokers {', '.join(names[:-1])} and {names[-1]}"
