"""Reads the client settings that the built-in producer applies, and detects those that only librdkafka applies."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from strandline_client.kafka.settings import allows_idempotence
from strandline_protocol.compression import Compression

_LIBRDKAFKA_ONLY: Final = (
    *("batch.num.messages", "broker.address.family", "compression.level", "delivery.timeout.ms", "enable.gapless"),
    *("max.in.flight", "message.", "queue.buffering.backpressure", "queue.buffering.max.kbytes"),
    *("queue.buffering.max.messages", "request.timeout.ms", "retries", "retry.backoff", "socket."),
)  # fmt: skip
"""The prefixes of the other settings that change how librdkafka writes to a given partition."""
_ACKS: Final = {"all": -1, "-1": -1, "1": 1}


class NeedsLibrdkafkaError(Exception):
    """The built-in producer cannot be used. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class ProducerSettings:
    """Kafka's producer settings, with the defaults of librdkafka apart from idempotence."""

    acks: int
    is_idempotent: bool
    linger_ms: float
    batch_bytes: int
    compression: Compression

    @classmethod
    def parse(cls, settings: Mapping[str, str]) -> ProducerSettings:
        """Read settings in librdkafka's names. Raises NeedsLibrdkafkaError."""
        if names := sorted(name for name in settings if name.startswith(_LIBRDKAFKA_ONLY)):
            raise NeedsLibrdkafkaError(f"the client settings have {', '.join(names)}")
        acks = settings.get("acks", settings.get("request.required.acks", "all")).lower()
        if acks not in _ACKS:
            raise NeedsLibrdkafkaError(f"acks is {acks}")
        codec = settings.get("compression.type", settings.get("compression.codec", "none"))
        if codec.upper() not in Compression.__members__:
            raise NeedsLibrdkafkaError(f"compression.type is {codec}")
        batch_size = settings.get("batch.size", "1000000")
        if not batch_size.isdecimal():
            raise NeedsLibrdkafkaError(f"batch.size is {batch_size}")
        wants_idempotence = settings.get("enable.idempotence", "true").lower() in ("true", "t", "1")
        return cls(
            acks=_ACKS[acks],
            is_idempotent=wants_idempotence and allows_idempotence(settings),
            linger_ms=linger_ms(settings),
            batch_bytes=int(batch_size),
            compression=Compression[codec.upper()],
        )


def linger_ms(settings: Mapping[str, str]) -> float:
    """Return how long a producer waits for more records before it sends a batch."""
    try:
        return float(settings.get("linger.ms") or settings["queue.buffering.max.ms"])
    except KeyError, ValueError:
        return 5.0  # The admin client has already reported an invalid value.
