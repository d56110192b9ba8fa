"""InitializeShareGroupState (key 83), version 0.

Differences from Kafka: a start offset of -1 keeps the progress of an existing state. Between brokers, the order in which
the group coordinator issued its requests replaces the check of the state epoch. `Cluster.spec.kafkaAdmin: None` rejects
client requests with POLICY_VIOLATION.
"""

import functools

from strandline_broker.api.share_state import ShareStateHandler
from strandline_protocol.apis import ApiKey

KEY = ApiKey.INITIALIZE_SHARE_GROUP_STATE
create_handler = functools.partial(ShareStateHandler, api=KEY)
