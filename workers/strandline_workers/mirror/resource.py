"""Reads and promotes a Mirror on Kubernetes, for `strandline mirror status` and `promote`.

The commands do not connect to the copier. They request a promotion in `spec.promote`, and read the *report* that the
copier writes to `status.copier`. The report of a large mirror lists only some topics, and counts the `omittedTopics`.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final

from strandline_client.errors import CommandError
from strandline_cluster.model import MIRROR, Object
from strandline_cluster.stores.store import ClusterStore, Unavailable, retry_on_conflict
from strandline_workers.mirror.spec import MirrorSpec, Selector, selects
from strandline_workers.mirror.status import TopicState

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
    """Return the selectors for a command's arguments, or one for all topics if there are none. Raises CommandError.

    An argument is a topic name if the report lists that topic, and otherwise a prefix. An incomplete report needs more
    care: `orders` may be an omitted topic, and treating it as a prefix would permanently promote `orders-eu` too. In
    that case, an argument counts as a prefix only if `spec.topics` has that prefix.
    """
    report = report_of(mirror)
    listed = {topic["name"] for topic in report.get("topics", ())}
    known_prefixes = {
        "",
        *(entry.text for entry in MirrorSpec.from_manifest(mirror).topics if entry.is_prefix),
    }
    selectors = []
    for name in names or [""]:  # The empty prefix selects all topics.
        may_be_prefix = _lists_all_topics(report) or name in known_prefixes
        selectors.append(Selector(name, is_prefix=may_be_prefix and name not in listed, force=force))
    _check_selection(mirror, selectors)
    return selectors


def _lists_all_topics(report: dict[str, Any]) -> bool:
    return bool(report.get("topics")) and not report.get("omittedTopics")


def _check_selection(mirror: Object, selectors: Sequence[Selector]) -> None:
    """Raise CommandError if the report shows that a selector selects no topic."""
    if not _lists_all_topics(report_of(mirror)):
        return
    for selector in selectors:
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
        if not names:
            return []
        unknown_names = set(names).difference(entry.text for entry in entries)
        if unknown_names:
            name = next(iter(unknown_names))
            listed = ", ".join(repr(entry.text) for entry in entries) or "nothing"
            raise CommandError(f"spec.promote has no entry {name}; it lists {listed}")
        return [entry for entry in entries if entry.text not in names]

    await _change_promote(store, mirror, without)


async def _change_promote(
    store: ClusterStore, mirror: Object, change: Callable[[Sequence[Selector]], list[Selector]]
) -> int:
    """Replace `spec.promote` with the result of `change`, without duplicates. Return the new generation."""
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
            has_seen_request = report_of(mirror).get("observedGeneration", 0) >= generation
            if has_seen_request and _is_promoted(mirror, selectors):
                return mirror
            ready = condition(mirror, "Ready")
            reason = ready.get("message", "") if ready.get("status") != "True" else ""
        if reason and reason != shown:
            show(reason)
            shown = reason
        await asyncio.sleep(_POLL_S)


def _is_promoted(mirror: Object, selectors: Sequence[Selector]) -> bool:
    """Return whether all selected topics are promoted. Raises CommandError if waiting cannot help."""
    _check_selection(mirror, selectors)
    report, topics = report_of(mirror), selected_topics(mirror, selectors)
    forced = [selector for selector in MirrorSpec.from_manifest(mirror).promote if selector.force]
    for topic in topics:
        if topic["state"] == TopicState.STALLED and not selects(forced, topic["name"]):
            raise CommandError(
                f"{topic['name']} has stalled, so it is not promoted; see the cause with: strandline mirror status. "
                "The request stays in spec.promote"
            )
    if report.get("omittedTopics"):
        # A selected topic may be among the omitted ones, but the count covers all topics.
        if report["pendingPromotions"]:
            return False
    elif not topics:
        return False
    return all(topic["state"] == TopicState.PROMOTED for topic in topics)
