"""Extends the deadlines within which kafka-python's tests expect a result, because a busy machine exceeds them.

For example, a test allows one second to create a topic and produce to it. A call still returns as soon as it has its
result, and every assertion is unchanged. Waits that a test expects to expire keep their length.
"""

import functools
import inspect
import threading
from typing import Any

from kafka import KafkaAdminClient, KafkaConsumer
from kafka.producer.future import FutureRecordMetadata

_DEADLINE_S = 60
# The suite polls for at least this long if it expects records. Shorter polls are in loops, or expect no records.
_SHORTEST_POLL_FOR_RECORDS_MS = 2000


def _extend(owner: type, method: str, parameter: str, deadline: int, *, shortest: int = 0) -> None:
    """Make a method raise its `parameter` to `deadline`, if the caller passes at least `shortest`."""
    original = getattr(owner, method)
    signature = inspect.signature(original)

    @functools.wraps(original)
    def extended(*arguments: Any, **options: Any) -> Any:
        call = signature.bind(*arguments, **options)
        given = call.arguments.get(parameter)
        if given is not None and shortest <= given < deadline:
            call.arguments[parameter] = deadline
        return original(*call.args, **call.kwargs)

    setattr(owner, method, extended)


_extend(FutureRecordMetadata, "get", "timeout", _DEADLINE_S)
_extend(KafkaAdminClient, "delete_records", "timeout_ms", 1000 * _DEADLINE_S)
_extend(KafkaConsumer, "bootstrap", "timeout_ms", 1000 * _DEADLINE_S)
_extend(KafkaConsumer, "position", "timeout_ms", 1000 * _DEADLINE_S)
# The suite allows a consumer thread 5 s to leave its group.
_extend(threading.Thread, "join", "timeout", _DEADLINE_S, shortest=5)
# Iterating over a consumer polls for `consumer_timeout_ms`, so this also extends that timeout.
_extend(KafkaConsumer, "poll", "timeout_ms", 1000 * _DEADLINE_S, shortest=_SHORTEST_POLL_FOR_RECORDS_MS)
