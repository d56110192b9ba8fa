"""ReadShareGroupStateSummary (key 87), versions 0-1.

Differences from Kafka: the response waits for a commit in the coordinator's partition, so a deposed coordinator cannot send
an outdated summary. An unknown topic is reported as uninitialized.

Version notes: v1 delivery complete count (KIP-1226).
"""

import functools

from strandline_broker.api.share_state import ShareStateHandler
from strandline_protocol.apis import ApiKey

KEY = ApiKey.READ_SHARE_GROUP_STATE_SUMMARY
create_handler = functools.partial(ShareStateHandler, api=KEY)
