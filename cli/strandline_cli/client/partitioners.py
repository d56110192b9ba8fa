"""Chooses the hash with which `strandline produce` assigns keys to partitions.

All records of a key must reach one partition. Otherwise they lose their order, and a tombstone deletes nothing. Java's
producer, kafka-python and rpk hash keys with murmur2, whereas librdkafka and its bindings use CRC-32. A topic does not
record which hash its producers use, so `choose_partitioner` reads its newest keys, and finds the hash that explains their
partitions.
"""

import struct
import zlib
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

import click

from strandline_cli.client.connection import Target
from strandline_cli.client.counting import StoredKey, newest_keys

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

MURMUR2: Final = "murmur2_random"
CRC32: Final = "consistent_random"
"""These two are the values of librdkafka's setting `partitioner`."""

_MIN_KEYS: Final = 20
"""How many different keys a hash must explain, if the sample has them. A wrong hash explains some keys by chance."""
_SAMPLE_OFFSETS: Final = (1_000, 100_000)
"""How many of a topic's last offsets are read. The larger sample is read only if both hashes fit the smaller one."""
_ADVICE: Final = (
    f"add -X partitioner={MURMUR2} to match Java clients, -X partitioner={CRC32} to match librdkafka, "
    "or --partition"
)


def murmur2(key: bytes) -> int:
    """Return the hash that Java's producer uses: `Utils.murmur2` without its sign bit."""
    factor, mask = 0x5BD1E995, 0xFFFFFFFF
    whole_bytes = len(key) - len(key) % 4
    state = 0x9747B28C ^ len(key)
    for (word,) in struct.iter_unpack("<I", key[:whole_bytes]):
        mixed = word * factor & mask
        state = (state * factor ^ (mixed ^ mixed >> 24) * factor) & mask
    if rest := key[whole_bytes:]:
        state = (state ^ int.from_bytes(rest, "little")) * factor & mask
    state = (state ^ state >> 13) * factor & mask
    return (state ^ state >> 15) & 0x7FFFFFFF


_HASHES: Final[dict[str, Callable[[bytes], int]]] = {MURMUR2: murmur2, CRC32: zlib.crc32}


def choose_partitioner(target: Target, admin: AdminClient, topic: str, partition_count: int) -> str:
    """Return the partitioner that fits the stored keys, or Java's if they do not decide. Raises ClickException."""
    if partition_count <= 1:
        return MURMUR2
    for offset_count in _SAMPLE_OFFSETS:
        try:
            keys = newest_keys(target, admin, topic, partition_count, offset_count)
        except click.ClickException as error:
            raise click.ClickException(
                f"the keys of topic {topic} cannot be read to find their hash ({error.message}); {_ADVICE}"
            ) from None
        fitting = fitting_partitioners(keys, partition_count)
        if not fitting:
            raise click.ClickException(
                f"neither murmur2 nor CRC-32 explains the partitions of the newest keys in topic {topic}, as after "
                f"partitions were added or with mixed producers; {_ADVICE}"
            )
        if len(fitting) == 1:
            return fitting[0]
    return MURMUR2


def fitting_partitioners(keys: Iterable[StoredKey], partition_count: int) -> list[str]:
    """Return the partitioners that explain the keys, of which the newest comes first.

    Older keys are ignored once the newer ones have decided, because the topic may have had fewer partitions then.
    """
    fitting = list(_HASHES)
    for count, (key, partition) in enumerate(keys, 1):
        fitting = [name for name in fitting if _HASHES[name](key) % partition_count == partition]
        if len(fitting) <= 1 and count >= _MIN_KEYS:
            break
    return fitting
