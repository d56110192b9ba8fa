"""DeleteShareGroupState (key 86), version 0.

Differences from Kafka: the state of a deleted topic can be deleted. `Cluster.spec.kafkaAdmin: None` rejects client requests
with POLICY_VIOLATION.
"""

import functools

from strandline_broker.api.share_state import ShareStateHandler
from strandline_protocol.apis import ApiKey

KEY = ApiKey.DELETE_SHARE_GROUP_STATE
create_handler = functools.partial(ShareStateHandler, api=KEY)
