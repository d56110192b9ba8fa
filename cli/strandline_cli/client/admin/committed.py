"""Reads the offsets that consumer groups have committed.

librdkafka can read them too, but it crashes the process if the response is NOT_COORDINATOR
(https://github.com/confluentinc/librdkafka/issues/5040). Any failover can cause that response. This module therefore
sends OffsetFetch with `ProtocolAdmin`, and retries at the new coordinator. It falls back to librdkafka only if that is
impossible, as with Kerberos or with Kafka before 3.0.
"""

from collections.abc import Collection
from functools import partial
from typing import TYPE_CHECKING, Final

import click

from strandline_cli.client.admin.group_descriptions import LONGEST_TIMEOUT_S, await_coordinators
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin, is_retriable, to_click
from strandline_cli.client.connection import TIMEOUT_S
from strandline_cli.client.positions import Partition
from strandline_cli.client.results import results_of
from strandline_client.kafka.errors import RequestError
from strandline_client.kafka.model import KeyType
from strandline_client.kafka.requests.groups import BATCHED_OFFSETS_VERSION, fetch_offsets_at
from strandline_protocol.apis import ApiKey

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

Offsets = dict[Partition, int]
"""An offset for each partition, such as `{("orders", 0): 42}`."""
_GROUPS_PER_REQUEST: Final = 20
"""Limits the size of a response, because each group may have offsets in thousands of partitions."""
_REQUEST_TIMEOUT_S: Final = 5.0
"""Short, so that a stalled broker leaves time for a retry at another broker."""


def committed_offsets(
    admin: AdminClient,
    protocol: ProtocolAdmin,
    names: Collection[str],
    *,
    skip_failed: bool = False,
    timeout_s: float = TIMEOUT_S,
) -> dict[str, Offsets]:
    """Return each group's offsets. A failure raises ClickException, or with `skip_failed` omits the group.

    Temporary failures are retried for `timeout_s`.
    """
    if not names:
        return {}
    request_timeout_s = min(_REQUEST_TIMEOUT_S, timeout_s / 2)
    if not _can_fetch(protocol, request_timeout_s):
        return _read_with_librdkafka(admin, names, timeout_s, skip_failed=skip_failed)
    fetch = _Fetch(protocol, names, request_timeout_s, skip_failed=skip_failed)
    try:
        protocol.retrying(fetch.attempt, timeout_s)
    except click.ClickException:
        if not skip_failed:
            raise
    return {name: fetch.offsets[name] for name in names if name in fetch.offsets}


def _can_fetch(protocol: ProtocolAdmin, request_timeout_s: float) -> bool:
    """Return whether `protocol` can send OffsetFetch."""
    try:
        return protocol.supports(ApiKey.OFFSET_FETCH, BATCHED_OFFSETS_VERSION, 2 * request_timeout_s)
    except click.ClickException:
        return False  # librdkafka may still connect, and reports the failure otherwise.


class _Fetch:
    """Collects the offsets of groups over several attempts. The failure of one group does not affect the others."""

    def __init__(
        self, protocol: ProtocolAdmin, names: Collection[str], request_timeout_s: float, *, skip_failed: bool
    ) -> None:
        self.offsets: dict[str, Offsets] = {}
        self._protocol = protocol
        self._request_timeout_s = request_timeout_s
        self._skip_failed = skip_failed
        self._pending = set(names)
        """The groups that have neither been read nor been skipped."""

    def attempt(self) -> None:
        """Request the offsets of the pending groups. Raises ClickException if any group is still pending afterwards."""
        by_coordinator, errors = self._protocol.find_coordinators(
            self._pending, KeyType.GROUP, self._request_timeout_s
        )
        for coordinator, names in by_coordinator.items():
            errors |= self._read_from(coordinator, names)
        if self._skip_failed:
            errors = {name: error for name, error in errors.items() if is_retriable(error)}
        self._pending = set(errors)
        if errors:
            raise errors[min(errors)]

    def _read_from(self, coordinator: int, names: list[str]) -> dict[str, click.ClickException]:
        """Add the offsets of one coordinator's groups to `offsets`, and return the errors of those that failed."""
        errors: dict[str, click.ClickException] = {}
        for start in range(0, len(names), _GROUPS_PER_REQUEST):
            batch = names[start : start + _GROUPS_PER_REQUEST]
            request = partial(fetch_offsets_at, coordinator=coordinator, groups=batch)
            try:
                results = self._protocol.call_once(request, coordinator, self._request_timeout_s)
            except click.ClickException as error:
                return errors | dict.fromkeys(names[start:], error)
            for name, result in results.items():
                if isinstance(result, RequestError):
                    errors[name] = to_click(result)
                else:
                    self.offsets[name] = {key: committed.offset for key, committed in result.items()}
        return errors


def _read_with_librdkafka(
    admin: AdminClient, names: Collection[str], timeout_s: float, *, skip_failed: bool
) -> dict[str, Offsets]:
    from confluent_kafka import OFFSET_INVALID
    from confluent_kafka import ConsumerGroupTopicPartitions as Request

    # librdkafka accepts only one group per request.
    futures = {
        name: admin.list_consumer_group_offsets([Request(name)], request_timeout=LONGEST_TIMEOUT_S)[name]
        for name in names
    }
    finished = await_coordinators(admin, futures, timeout_s)
    offsets_by_group = {}
    for name, result in results_of(finished, skip_failed=skip_failed).items():
        offsets_by_group[name] = {
            (partition.topic, partition.partition): partition.offset
            for partition in result.topic_partitions
            if partition.offset != OFFSET_INVALID
        }
    return offsets_by_group
