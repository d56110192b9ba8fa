"""The identity of a partition in a transaction, and the name under which brokers send it to each other."""

from typing import Final, NamedTuple
from uuid import UUID

NO_TOPIC_ID: Final = UUID(int=0)
_ID_SEPARATOR: Final = "+"  # not legal in a topic name


class TxnPartition(NamedTuple):
    """A partition that a transaction writes to.

    The topic id distinguishes the topic from a later one with the same name. It is `NO_TOPIC_ID` for internal topics,
    which are never deleted, and in clusters whose format version is below 5.
    """

    topic: str
    partition: int
    topic_id: UUID = NO_TOPIC_ID

    @property
    def has_id(self) -> bool:
        """Whether the topic id is known."""
        return self.topic_id != NO_TOPIC_ID

    @property
    def by_name(self) -> TxnPartition:
        """The same partition without its topic id."""
        return TxnPartition(self.topic, self.partition)

    @property
    def qualified_name(self) -> str:
        """The topic's name with its id appended, as in `orders+<32 hex digits>`, or only the name if the id is unknown.

        Kafka's transaction APIs have no field for a topic id, so brokers send each other this string as the name.
        """
        return f"{self.topic}{_ID_SEPARATOR}{self.topic_id.hex}" if self.has_id else self.topic

    @classmethod
    def parse(cls, qualified_name: str, partition: int) -> TxnPartition:
        """Return the partition for a `qualified_name` from another broker. A malformed id stays part of the name."""
        topic, _, digits = qualified_name.partition(_ID_SEPARATOR)
        try:
            return cls(topic, partition, UUID(digits))
        except ValueError:
            return cls(qualified_name, partition)
