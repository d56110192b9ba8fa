"""The broker settings of the transaction coordinator, with Kafka's names and defaults.

Source: Apache Kafka 4.2, `TransactionStateManagerConfig`. Built by the coordinator layer.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class TransactionConfig:
    """Settings of transactions."""

    max_timeout_ms: int = 900_000
    id_expiration_ms: int = 604_800_000
    expiry_check_interval_ms: int = 3_600_000
    retry_interval_ms: int = 1_000
    """Delay before a transition that the coordinator started itself is retried after a failed write."""
