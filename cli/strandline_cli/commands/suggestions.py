"""Decides which commands and options may be suggested in place of an unknown one.

People follow a suggestion without reading its help, and similar names often have opposite meanings: `undelete` and
`delete`, `--dry-run` and `--run`, or `restore` and `reset`. Therefore a name is never suggested for its negation, and a
destructive name is suggested only if the user has evidently mistyped that very name.
"""

import re
from collections.abc import Iterable
from difflib import SequenceMatcher
from typing import Final

# The words in names that destroy or move data, grant access, turn a preview into a change, or skip a safeguard.
_DESTRUCTIVE: Final = re.compile(
    r"\b(abort|accept|all|allow|apply|cancel|cordon|delete|drain|execute|force|ignore|leave|promote|recover|remove"
    r"|requeue|reset|run|scale|scrub|unset|yes)\b"
)
_NEGATION: Final = re.compile(r"(un|no[nt]?|dont|dis|dry|skip|without)[-_]?(?P<stem>.+)")


def safe_suggestions(typed: str, names: Iterable[str]) -> list[str]:
    """Return the names from which a suggestion for the unknown word `typed` may be chosen."""
    return [name for name in names if _is_safe(typed.lower().lstrip("-"), name.lstrip("-"))]


def _is_safe(typed: str, name: str) -> bool:
    if name.startswith(typed) or _differs_by_one_keystroke(typed, name):
        return True
    if _negates(typed, name) or _negates(name, typed):
        return False
    return name == "dry-run" or not _DESTRUCTIVE.search(name)


def _negates(word: str, other: str) -> bool:
    """Return whether `word` has a negating prefix, and resembles `other` more without that prefix."""
    negation = _NEGATION.fullmatch(word)
    if negation is None:
        return False
    return SequenceMatcher(a=negation["stem"], b=other).ratio() > SequenceMatcher(a=word, b=other).ratio()


def _differs_by_one_keystroke(typed: str, name: str) -> bool:
    """Return whether one character is extra, missing or wrong, or two neighbouring characters are swapped."""
    while typed and typed[0] == name[:1]:
        typed, name = typed[1:], name[1:]
    is_swapped = typed[:2] == name[:2][::-1] and typed[2:] == name[2:]
    return typed[1:] == name or typed == name[1:] or typed[1:] == name[1:] or is_swapped
