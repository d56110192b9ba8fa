"""Converts between the entries (*rows*) of partitions and the lists of topics in which Kafka nests them."""

from collections.abc import Iterable, Mapping
from typing import Any

from strandline_client.kafka.errors import check
from strandline_client.kafka.model import Key


def by_topic(rows: Iterable[tuple[Key, dict[str, Any]]], name_field: str = "name") -> list[dict[str, Any]]:
    """Nest the entries of partitions under their topics, which is the form that most requests have.

    For example, `[(("orders", 0), {"timestamp": -1})]` becomes:

        [{"name": "orders", "partitions": [{"partition_index": 0, "timestamp": -1}]}]
    """
    topics: dict[str, list[dict[str, Any]]] = {}
    for (name, index), row in rows:
        topics.setdefault(name, []).append({"partition_index": index, **row})
    return [{name_field: name, "partitions": partitions} for name, partitions in topics.items()]


def indexes_by_topic(keys: Iterable[Key], name_field: str, indexes_field: str) -> list[dict[str, Any]]:
    """Like `by_topic`, for a request that lists only the indexes of partitions."""
    indexes: dict[str, list[int]] = {}
    for name, index in keys:
        indexes.setdefault(name, []).append(index)
    return [{name_field: name, indexes_field: partitions} for name, partitions in indexes.items()]


def rows_of(topics: Iterable[Any], name_field: str = "name") -> dict[Key, Any]:
    """Return the rows of a response, given its list of topics."""
    return {
        (getattr(topic, name_field), row.partition_index): row for topic in topics for row in topic.partitions
    }


def check_rows(side: str, rows: Mapping[Key, Any]) -> None:
    """Raise ResponseError for the first partition that has an error code."""
    for (topic, index), row in rows.items():
        check(side, row, f"{topic}-{index}")
