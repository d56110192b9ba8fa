"""The safeguards that a Cluster has given up, in the forms in which the operator reports them and commands read them.

A *risk* is a choice and not a fault, such as a listener that needs no credentials. `status.risks` of the Cluster lists all
of them, and they never affect its conditions. Brokers pass that list on to Kafka clients, so it names no topic.
"""

from enum import StrEnum
from typing import Final, NamedTuple

STATUS_RISKS: Final = "risks"
RISKS_KEY: Final = "strandline.risks"
"""The key under which DescribeConfigs of a broker returns `status.risks` as JSON."""


class RiskReason(StrEnum):
    """The kinds of risk, in the order in which the status lists them. Programs may rely on these values."""

    OPEN_LISTENER = "OpenListener"
    """A listener needs no credentials."""
    NO_BUCKET = "NoBucket"
    """The Cluster has no `tiering`, or topics have `remote.storage.enable: false`."""
    ONE_COPY = "OneCopy"
    """The Cluster has one broker, topics with one replica, or a `min.insync.replicas` of 1."""
    NO_ZONES = "NoZones"
    """Several brokers run on Kubernetes without `rack`, or with nodes as racks."""
    WEAKER_SETTING = "WeakerSetting"
    """The Cluster has credentials without TLS, `interBrokerEncryption: None`, ACLs that are not enforced,
    `allowEveryoneIfNoAclFound`, `ANONYMOUS` as a super user, an HTTP port without a NetworkPolicy, `flush: Replicated`,
    unclean elections, `retentionGracePeriod: 0s`, tails turned off, `fromBucket: Never`, or `recoveryTarget: Newest`.
    """


class Risk(NamedTuple):
    """One entry of `status.risks`. The message names the choice and its consequence."""

    reason: RiskReason
    message: str

    def to_status(self) -> dict[str, str]:
        """Return the entry as JSON."""
        return {"reason": self.reason.value, "message": self.message}
