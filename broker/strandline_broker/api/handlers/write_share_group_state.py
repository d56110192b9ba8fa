"""WriteShareGroupState (key 85), versions 0-1.

Differences from Kafka: a write never lowers the start offset or a delivery count, and never reopens an acknowledged or
archived record. Batches must not overlap. The coordinator computes the delivery complete count itself. An uninitialized
share partition gets UNKNOWN_TOPIC_OR_PARTITION instead of INVALID_REQUEST. `Cluster.spec.kafkaAdmin: None` rejects client
requests with POLICY_VIOLATION.

Version notes: v1 delivery complete count (KIP-1226).
"""

import functools

from strandline_broker.api.share_state import ShareStateHandler
from strandline_protocol.apis import ApiKey

KEY = ApiKey.WRITE_SHARE_GROUP_STATE
create_handler = functools.partial(ShareStateHandler, api=KEY)
