"""Applies the user's ACLs to the console's responses.

Brokers apply ACLs to Kafka's protocol, but not to their HTTP port, and the cluster store has no ACLs. Messages from those
two sources can name any topic, even a deleted one, so no list of names could clean them. Only a user who may describe
the cluster and every topic therefore receives them. Any other user is *restricted*, and so is a user whose permissions
are unknown.

Kafka's protocol also names topics that the user may not describe, in the assignments of a group and in ACLs. These
names are data, so the filter removes the rows of the topics that the brokers do not list for the user.

`server` passes every response through `AclFilter.apply`. `RULES` has the rule of each route. A route without a rule
returns an error, and a restricted user receives only the fields of the overview that this module lists.
"""

import asyncio
import re
import time
from collections.abc import Awaitable, Callable, Collection, Iterator
from enum import Enum, auto
from typing import Any, Final

import orjson

from strandline_cluster.reports.reasons import ADVICE
from strandline_cluster.settings.group_config import DEAD_LETTER_TOPIC

Json = dict[str, Any]

_RECHECK_S: Final = 10.0
"""The interval between two checks of the permissions."""
_VALID_S: Final = 30.0
"""How long the result of a check applies. It outlasts `_RECHECK_S`, so that responses do not wait for later checks."""
_WAIT_S: Final = 3.0
"""How long a response waits for a check if no result applies."""
_REQUIREMENT: Final = "the permission Describe on the cluster and on every topic"
_HIDDEN_MESSAGE: Final = f"the details are hidden, because they need {_REQUIREMENT}"
_HIDDEN_NAME: Final = "(name hidden)"
_WORD: Final = re.compile(r"[A-Za-z0-9._-]+")
"""A run of the characters that a topic's name may have."""
_PARTITION_SUFFIX: Final = re.compile(r"-[0-9]+\.?\Z")
# The fields that name no topic, or only topics from Kafka's protocol.
_OVERVIEW_FIELDS: Final = (
    *("cluster", "timeMs", "status", "brokers", "topics"),
    *("offline", "restricted", "storeAway", "tiered"),
)
_REBALANCE_FIELDS: Final = (
    *("leaving", "planned", "moves", "moved", "phase"),
    *("toCopy", "inBucket", "estimatedSeconds", "startTime", "later"),
)


class Rule(Enum):
    """What a restricted user receives from a route."""

    UNCHANGED = auto()
    """The whole response, because its names are from the request, the console, or a broker that applied ACLs."""
    OVERVIEW = auto()
    """The result of `restrict_overview`."""
    GROUPS = auto()
    """The result of `restrict_groups`."""
    GROUP = auto()
    """The result of `restrict_group`."""
    ACLS = auto()
    """The result of `restrict_acls`."""
    DENIED = auto()
    """An error, because the response is from the cluster store."""


_RECORD: Final = "/v1/topics/{name}/records/{partition}/{offset}"
RULES: Final = {
    **dict.fromkeys(("/", "/web/{name}", "/v1/session"), Rule.UNCHANGED),
    **dict.fromkeys(("/v1/counts", "/v1/policies"), Rule.UNCHANGED),
    **dict.fromkeys(
        ("/v1/topics/{name}", "/v1/topics/{name}/clients", "/v1/topics/{name}/search"), Rule.UNCHANGED
    ),
    **dict.fromkeys((_RECORD, f"{_RECORD}/value", f"{_RECORD}/line", f"{_RECORD}/skip"), Rule.UNCHANGED),
    "/v1/overview": Rule.OVERVIEW,
    "/v1/groups": Rule.GROUPS,
    "/v1/group": Rule.GROUP,
    "/v1/acls": Rule.ACLS,
    **dict.fromkeys(("/v1/users", "/v1/tenants", "/v1/rebalances"), Rule.DENIED),
}
"""The rule of each route, by its path without the patterns of the parameters."""


class WithheldError(Exception):
    """The browser receives this message and the HTTP status `status` instead of the response."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class AclFilter:
    """Filters responses for one user.

    `check` returns whether the user is unrestricted, or None if that is unknown. `list_topics` returns the names of the
    topics that the user may describe. If it fails, so does the response.
    """

    def __init__(
        self,
        check: Callable[[], Awaitable[bool | None]],
        list_topics: Callable[[], Awaitable[Collection[str]]],
    ) -> None:
        self._check = check
        self._list_topics = list_topics
        self._task: asyncio.Task[None] | None = None
        """The latest check, which may still run."""
        self._is_unrestricted = False
        self._checked_at = float("-inf")
        """The monotonic time at which the check that set `_is_unrestricted` ended."""

    async def apply(self, route: str, body: bytes) -> bytes:
        """Return the part of a successful response that the user may see. Raises WithheldError."""
        match RULES.get(route):
            case Rule.UNCHANGED:
                return body
            case Rule.OVERVIEW:
                overview = orjson.loads(body)
                has_only_kafka_data = overview["status"] != "available"
                if has_only_kafka_data or await self._verdict():
                    return body
                return orjson.dumps(restrict_overview(overview))
            case Rule.GROUPS:
                return await self._restrict(restrict_groups, body)
            case Rule.GROUP:
                return await self._restrict(restrict_group, body)
            case Rule.ACLS:
                return await self._restrict(restrict_acls, body)
            case Rule.DENIED:
                is_unrestricted = await self._verdict()
                if is_unrestricted is None:
                    raise WithheldError(503, "the brokers have not reported your permissions; retry")
                if not is_unrestricted:
                    raise WithheldError(403, f"this list needs {_REQUIREMENT}")
                return body
            case None:
                raise WithheldError(500, f"the console has no ACL rule for {route}; report this as a bug")

    async def _restrict(self, restrict: Callable[[Json, Collection[str]], Json], body: bytes) -> bytes:
        if await self._verdict():
            return body
        return orjson.dumps(restrict(orjson.loads(body), await self._list_topics()))

    async def _verdict(self) -> bool | None:
        """Start a check if one is due. Return whether the user is unrestricted, or None if that is unknown."""
        is_due = time.monotonic() >= self._checked_at + _RECHECK_S
        if self._task is None or (is_due and self._task.done()):
            self._task = asyncio.create_task(self._refresh())
        if not self._has_valid_result():
            await asyncio.wait([self._task], timeout=_WAIT_S)
        return self._is_unrestricted if self._has_valid_result() else None

    def _has_valid_result(self) -> bool:
        return time.monotonic() < self._checked_at + _VALID_S

    async def _refresh(self) -> None:
        is_unrestricted = await self._check()
        if is_unrestricted is not None:
            self._is_unrestricted, self._checked_at = is_unrestricted, time.monotonic()


def restrict_overview(overview: Json) -> Json:
    """Return the overview without free text, and without the conditions and moves of hidden topics, which are counted."""
    topics = {topic["name"] for topic in overview["topics"]}
    all_conditions, all_moves = overview.get("conditions", []), overview.get("moves", [])
    conditions = [_restrict_condition(row) for row in all_conditions if _is_visible(row["object"], topics)]
    moves = [move for move in all_moves if move["topic"] in topics]
    return {
        **_select(overview, _OVERVIEW_FIELDS),
        "conditions": conditions,
        "conditionsLeftOut": overview.get("conditionsLeftOut", 0) + len(all_conditions) - len(conditions),
        "moves": moves,
        "movesLeftOut": overview.get("movesLeftOut", 0) + len(all_moves) - len(moves),
        "rebalances": [
            {**_select(row, _REBALANCE_FIELDS), "name": _HIDDEN_NAME, "message": _HIDDEN_MESSAGE}
            for row in overview.get("rebalances", [])
        ],
    }


def _is_visible(label: str, topics: Collection[str]) -> bool:
    """Return whether the user may see the object of a condition, such as `Cluster demo` or `Topic orders`."""
    kind, _, name = label.partition(" ")
    return kind == "Cluster" or (kind == "Topic" and name in topics)


def _restrict_condition(condition: Json) -> Json:
    """Replace the texts, because even the condition of a visible topic can name another topic."""
    step = ADVICE.get(condition["reason"], "")
    return {**_select(condition, ("object", "reason")), "message": _HIDDEN_MESSAGE, "step": step}


def restrict_groups(listing: Json, topics: Collection[str]) -> Json:
    """Return the list of groups with the counts of the visible topics only.

    Brokers omit a group's offsets in hidden topics without a trace, so every group is marked with `onlyVisibleTopics`.
    """
    groups = []
    for group in listing["groups"]:
        visible_counts = {
            field: {topic: count for topic, count in group[field].items() if topic in topics}
            for field in ("lags", "losses", "skips")
            if group.get(field)
        }
        groups.append({**group, **visible_counts, "onlyVisibleTopics": True})
    return {**listing, "groups": groups}


def restrict_group(group: Json, topics: Collection[str]) -> Json:
    """Return a group without the partitions of hidden topics, and without the texts that can name such a topic."""
    hidden_topics = {row["topic"] for row in group["partitions"] if row["topic"] not in topics}
    restricted = {
        **group,
        "onlyVisibleTopics": True,
        "partitions": [row for row in group["partitions"] if row["topic"] in topics],
        "diagnosis": _restrict_diagnosis(group["diagnosis"], hidden_topics),
    }
    if group["rebalances"]:
        # A Java client lists its topics in some reasons.
        restricted["rebalances"] = [{**row, "clientReason": None} for row in group["rebalances"]]
    config = (group["settings"] or {}).get("config", {})
    if config.get(DEAD_LETTER_TOPIC) and config[DEAD_LETTER_TOPIC] not in topics:
        restricted["settings"] = {**group["settings"], "config": {**config, DEAD_LETTER_TOPIC: _HIDDEN_NAME}}
    return restricted


def _restrict_diagnosis(diagnosis: Json, hidden_topics: Collection[str]) -> Json:
    """Remove the findings and the remarks that name one of the group's hidden topics, and say so."""

    def is_safe(entry: Json | str) -> bool:
        return not any(name in hidden_topics for name in _possible_topics(entry))

    # A finding's texts can name only partitions of the group, or of topics that the brokers list for the user.
    unquoted = list(map(_without_client_reason, diagnosis["findings"]))
    findings = list(filter(is_safe, unquoted))
    unknown = list(filter(is_safe, diagnosis["unknown"]))
    if (findings, unknown) != (unquoted, diagnosis["unknown"]):
        unknown.append("the group also reads topics that you may not describe")
    return {**diagnosis, "findings": findings, "unknown": unknown}


def _possible_topics(value: Any) -> Iterator[str]:
    """Yield each word in the texts of a JSON value, also without a full stop and without the number of a partition."""
    if isinstance(value, str):
        for word in _WORD.findall(value):
            yield from (word, word.removesuffix("."), _PARTITION_SUFFIX.sub("", word))
    elif isinstance(value, dict | list):
        for member in value.values() if isinstance(value, dict) else value:
            yield from _possible_topics(member)


def _without_client_reason(finding: Json) -> Json:
    """Hide a client's own text, which can name a topic in which the group has neither an offset nor an assignment."""
    if not finding.get("clientReason"):
        return finding
    message = finding["message"].replace(f'"{finding["clientReason"]}"', "a reason that is hidden")
    return {**finding, "message": message, "clientReason": None}


def restrict_acls(listing: Json, topics: Collection[str]) -> Json:
    """Return the list of ACLs without those that name only hidden topics, which are counted."""

    def is_visible(acl: Json) -> bool:
        if acl["type"] != "Topic":
            return True
        if acl["prefixed"]:
            return any(topic.startswith(acl["name"]) for topic in topics)
        return bool(acl["name"] == "*" or acl["name"] in topics)

    acls = list(filter(is_visible, listing["acls"]))
    return {**listing, "acls": acls, "aclsLeftOut": len(listing["acls"]) - len(acls)}


def _select(row: Json, fields: Collection[str]) -> Json:
    return {name: row[name] for name in fields if name in row}
