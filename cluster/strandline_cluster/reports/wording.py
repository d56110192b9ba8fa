"""Counts, lists of names and spelling suggestions, as they appear in messages and statuses. Pure."""

import difflib
import unicodedata
from collections.abc import Iterable, Sequence


def plural(count: int, noun: str, count_format: str = "") -> str:
    """Return `1 broker` or `2 brokers`. The format `,` gives `1,000 rows`."""
    return f"{count:{count_format}} {noun}{'' if count == 1 else 's'}"


def first_names(names: Sequence[str], limit: int = 5, *, separator: str = ", ") -> str:
    """Return `a, b`, or `a, b, c, d, e and 7 more`."""
    text = separator.join(names[:limit])
    if len(names) > limit:
        text += f" and {len(names) - limit} more"
    return text


def name_brokers(ids: Iterable[int], limit: int = 5) -> str:
    """Return `broker 1`, `brokers 0 and 2`, or `brokers 0, 1, 2, 3, 4 and 7 more`."""
    names = list(map(str, sorted(ids)))
    if not names:
        return "no broker"
    if len(names) > limit:
        names = [*names[:limit], f"{len(names) - limit} more"]
    if len(names) == 1:
        return f"broker {names[0]}"
    return f"brokers {', '.join(names[:-1])} and {names[-1]}"


def did_you_mean(word: str, known: Iterable[str]) -> str:
    """Return ` (did you mean "x"?)` for the known word nearest to `word`, else an empty string."""
    by_lower = {candidate.lower(): candidate for candidate in known}
    # NFKC maps full-width letters to ASCII.
    near = difflib.get_close_matches(unicodedata.normalize("NFKC", word).lower(), by_lower, n=1, cutoff=0.6)
    return f' (did you mean "{by_lower[near[0]]}"?)' if near else ""
