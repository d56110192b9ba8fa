"""The broker settings of the transaction coordinator, with Kafka's names and defaults.

Source: Apache Kafka 4.2, `TransactionStateManagerConfig`. Built by the coordinator layer.
"""

from dataclasses import dataclass

MAX_IDS = 200_000
"""The default limit on the transactional ids of one broker. Each id stays in memory until it expires."""
MAX_NAME_CHARACTERS = 64 << 20
"""The limit on the total length of those ids, because a client may choose very long ones."""


@dataclass(frozen=True, slots=True)
class TransactionConfig:
    """Settings of transactions."""

    max_timeout_ms: int = 900_000
    id_expiration_ms: int = 604_800_000
    max_ids: int = MAX_IDS
    max_name_characters: int = MAX_NAME_CHARACTERS
    early_expiration_ms: int = 86_400_000
    """How long a superseded id (`series`) must be idle before a broker at one of those two limits may expire it."""
    expiry_check_interval_ms: int = 3_600_000
    retry_interval_ms: int = 1_000
    """Delay before a transition that the coordinator started itself is retried after a failed write."""
