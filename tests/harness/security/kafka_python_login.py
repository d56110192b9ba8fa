"""Authenticates with kafka-python, which retries a rejected login until its timeout and only logs the reason."""

import gc
import logging
import warnings
from contextlib import closing
from typing import Any

from tests.real.waiting import HANG_TIMEOUT_S, wait_for

with warnings.catch_warnings():
    warnings.simplefilter("ignore", DeprecationWarning)  # kafka-python's use of importlib.resources
    import kafka


class _AuthenticationErrors(logging.Handler):
    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.messages: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        if "AuthenticationFailed" in record.getMessage():
            self.messages.append(record.getMessage())


def produce_with_kafka_python(topic: str, **settings: Any) -> str:
    """Authenticate and produce one record. Return the client's authentication errors, or an empty string."""
    errors = _AuthenticationErrors()
    logger = logging.getLogger("kafka")
    # A command that an earlier test invoked in this process may have silenced the logger.
    level = logger.level
    logger.setLevel(logging.WARNING)
    logger.addHandler(errors)
    try:
        # With an API version, a consumer connects in the background instead of blocking in its constructor.
        with closing(kafka.KafkaConsumer(api_version=(4, 2, 0), **settings)) as consumer:
            wait_for(lambda: errors.messages or consumer._cluster.brokers(), interval_s=0.01)
    finally:
        logger.removeHandler(errors)
        logger.setLevel(level)
    if errors.messages:
        del consumer
        gc.collect()  # the client leaks sockets, whose warnings must not appear in a later test
        return " ".join(errors.messages)
    with closing(kafka.KafkaProducer(**settings)) as producer:
        producer.send(topic, b"x").get(timeout=HANG_TIMEOUT_S)
    return ""
