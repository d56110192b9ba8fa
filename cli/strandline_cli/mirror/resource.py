"""Reads and promotes a Mirror on Kubernetes, for `strandline mirror status` and `promote`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final

from strandline_cli.errors import CommandError
from strandline_cli.mirror.spec import MirrorSpec, Selector, selects
from strandline_cli.mirror.status import TopicState
from strandline_cluster.model import MIRROR, Object
from strandline_cluster.store import ClusterStore, Unavailable, retry_on_conflict

_POLL_S: Final = 0.5


def condition(mirror: Object, kind: str) -> dict[str, Any]:
    """Return a condition of the Mirror, or an empty mapping."""
    conditions = (mirror.get("status") or {}).get("conditions") or ()
    return next((entry for entry in conditions if entry["type"] == kind), {})


def report_of(mirror: Object) -> dict[str, Any]:
    """Return the copier's last report, or an empty mapping."""
    return dict((mirror.get("status") or {}).get("copier") or {})


def selected_topics(mirror: Object, selectors: Sequence[Selector]) -> list[dict[str, Any]]:
    """Return the topics of the last report that the selectors select."""
    return [topic for topic in report_of(mirror).get("topics", ()) if selects(selectors, topic["name"])]


def selectors_for(mirror: Object, names: Sequence[str], *, force: bool) -> list[Selector]:
    """Return the selectors for a command's arguments. A name that no topic has is a prefix. Raises CommandError.

    If the report does not list all topics, only a prefix of `spec.topics` counts as one, because a promotion is permanent.
    """
    report = report_of(mirror)
    listed = {topic["name"] for topic in report.get("topics", ())}
    is_complete = bool(listed) and not report.get("omittedTopics")
    prefixes = {"", *(entry.text for entry in MirrorSpec.from_manifest(mirror).topics if entry.is_prefix)}
    selectors = [
        Selector(name, name not in listed and (is_complete or name in prefixes), force)
        for name in names or [""]
    ]
    _check_selection(mirror, selectors)
    return selectors


def _check_selection(mirror: Object, selectors: Sequence[Selector]) -> None:
    report = report_of(mirror)
    for selector in selectors if report.get("topics") and not report.get("omittedTopics") else ():
        if not selected_topics(mirror, [selector]):
            raise CommandError(
                f"the mirror has no topic {selector.text}; list them with: strandline mirror status"
            )


async def request_promotion(store: ClusterStore, mirror: Object, selectors: Sequence[Selector]) -> int:
    """Add the selectors to `spec.promote`, and return the generation that has them. Raises StoreError."""
    return await _change_promote(store, mirror, lambda entries: [*entries, *selectors])


async def cancel_promotion(store: ClusterStore, mirror: Object, names: Sequence[str]) -> None:
    """Remove the entries with these names or prefixes from `spec.promote`, or all. Raises CommandError, StoreError."""

    def without(entries: Sequence[Selector]) -> list[Selector]:
        for name in set(names).difference(entry.text for entry in entries):
            listed = ", ".join(repr(entry.text) for entry in entries) or "nothing"
            raise CommandError(f"spec.promote has no entry {name}; it lists {listed}")
        return [entry for entry in entries if names and entry.text not in names]

    await _change_promote(store, mirror, without)


async def _change_promote(
    store: ClusterStore, mirror: Object, change: Callable[[Sequence[Selector]], list[Selector]]
) -> int:
    name, uid = mirror["metadata"]["name"], mirror["metadata"]["uid"]

    async def attempt() -> int:
        current = await store.get(MIRROR, name)
        wanted = dict.fromkeys(change(MirrorSpec.from_manifest(current).promote))
        entries = [
            {"prefix" if entry.is_prefix else "name": entry.text, "force": entry.force} for entry in wanted
        ]
        stored = await store.patch_if(
            MIRROR,
            name,
            uid=uid,
            tests=[("/metadata/generation", current["metadata"]["generation"])],
            operations=[{"op": "add", "path": "/spec/promote", "value": entries}],
        )
        return int(stored["metadata"]["generation"])

    return await retry_on_conflict(attempt)


async def wait_for_promotion(
    store: ClusterStore,
    name: str,
    generation: int,
    selectors: Sequence[Selector],
    show: Callable[[str], None],
) -> Object:
    """Return the Mirror once the selected topics are promoted. `show` gets each new reason for waiting.

    Raises CommandError if the selectors select nothing or a selected topic has stalled, and StoreError.
    """
    shown = ""
    while True:
        try:
            mirror = await store.get(MIRROR, name)
        except Unavailable as error:
            reason = str(error)
        else:
            if report_of(mirror).get("observedGeneration", 0) >= generation and _is_promoted(
                mirror, selectors
            ):
                return mirror
            ready = condition(mirror, "Ready")
            reason = ready.get("message", "") if ready.get("status") != "True" else ""
        if reason and reason != shown:
            show(shown := reason)
        await asyncio.sleep(_POLL_S)


def _is_promoted(mirror: Object, selectors: Sequence[Selector]) -> bool:
    _check_selection(mirror, selectors)
    report, topics = report_of(mirror), selected_topics(mirror, selectors)
    forced = [selector for selector in MirrorSpec.from_manifest(mirror).promote if selector.force]
    for topic in topics:
        if topic["state"] == TopicState.STALLED and not selects(forced, topic["name"]):
            raise CommandError(
                f"{topic['name']} has stalled, so it is not promoted; see the cause with: strandline mirror status. "
                "The request stays in spec.promote"
            )
    is_complete = not report["pendingPromotions"] if report.get("omittedTopics") else bool(topics)
    return is_complete and all(topic["state"] == TopicState.PROMOTED for topic in topics)
