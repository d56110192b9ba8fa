"""ReadShareGroupState (key 84), version 0.

Differences from Kafka: an uninitialized share partition gets UNKNOWN_TOPIC_OR_PARTITION instead of INVALID_REQUEST.
`Cluster.spec.kafkaAdmin: None` rejects client requests with POLICY_VIOLATION.
"""

import functools

from strandline_broker.api.share_state import ShareStateHandler
from strandline_protocol.apis import ApiKey

KEY = ApiKey.READ_SHARE_GROUP_STATE
create_handler = functools.partial(ShareStateHandler, api=KEY)
