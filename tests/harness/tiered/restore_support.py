"""Topic keys and tier settings for restore tests."""

from collections.abc import Mapping
from uuid import UUID

from tests.harness.tiered.bucket_support import (
    OLD,
)

from strandline_backup.restore.plan import Tiers
from strandline_tiered.formats.keys import (
    TopicKeys,
)


def tiers(config: Mapping[str, str]) -> Tiers:
    return Tiers.SWITCHED_OFF if config.get("remote.storage.enable") == "false" else Tiers.YES


def named(name: str, number: int = 1) -> TopicKeys:
    return TopicKeys(OLD, name, UUID(int=number))
