"""Reads the results of librdkafka's clients, and turns their errors into a ClickException that names the next step.

An admin request returns a future. A command passes the future to `result_of`, after testing it with `is_error` if the
command expects a particular error. A consumer instead receives errors as events among its records, and passes them to
`is_end`. `NoResponseError` and `UnknownTopicError` have their own types because `options.cluster_options` catches them
and adds advice.
"""

import re
from collections.abc import Iterable, Mapping
from concurrent.futures import Future
from operator import methodcaller
from typing import TYPE_CHECKING, Any

import click

from strandline_cli.client import denials
from strandline_cli.client.connection import TIMEOUT_S
from strandline_cluster.reports.wording import did_you_mean

if TYPE_CHECKING:
    from confluent_kafka import KafkaError, Message


_get_headers = methodcaller("headers")
# By librdkafka's name of an error, the advice that `explain` appends to the error's text.
_NEXT_STEPS = {
    "TOPIC_ALREADY_EXISTS": "show it with: strandline topics describe NAME",
    "NON_EMPTY_GROUP": "stop its consumers first",
    "UNKNOWN_MEMBER_ID": "stop the group's consumers first",
    "GROUP_ID_NOT_FOUND": "list groups with: strandline groups",
    "_UNKNOWN_PARTITION": "count them with: strandline topics describe NAME",
    "_BAD_MSG": "retry, because brokers repair a damaged batch that is fetched repeatedly, or see: strandline status",
    "INVALID_RECORD": "a compacted topic needs a key in every record: use --key or --key-separator",
    "INVALID_TIMESTAMP": "see message.timestamp.before.max.ms and message.timestamp.after.max.ms of the topic",
    "LEADER_NOT_AVAILABLE": "retry, or find the cause with: strandline status",
    "NOT_COORDINATOR": "retry, because another broker has become the coordinator",
    "MSG_SIZE_TOO_LARGE": "raise max.message.bytes of the topic",
}


class NoResponseError(click.ClickException):
    """A broker that the command needs did not respond."""


class UnknownTopicError(click.ClickException):
    """The broker that responded has no topic of this name. The message suggests a similar name from `known`."""

    def __init__(self, topic: str, known: Iterable[str], advice: str = "") -> None:
        suggestion = did_you_mean(topic, known)
        super().__init__(f"there is no topic {topic}{suggestion}; list them with: strandline topics{advice}")
        self.topic = topic


def result_of[T](future: Future[T]) -> T:
    """Return the result of an admin request. Raises ClickException."""
    from confluent_kafka import KafkaException

    try:
        return future.result(TIMEOUT_S + 1)
    except KafkaException as error:
        raise failed(explain(error.args[0]), error.args[0]) from None
    except TimeoutError:
        raise NoResponseError(f"no response within {TIMEOUT_S:.0f} s") from None


def rejection_of(future: Future[Any]) -> str | None:
    """Return why a broker has rejected an admin request, or None if it has succeeded. Raises NoResponseError."""
    try:
        result_of(future)
    except NoResponseError:
        raise
    except click.ClickException as error:
        return error.message
    return None


def results_of[T](futures: Mapping[str, Future[T]], *, skip_failed: bool) -> dict[str, T]:
    """Return the results of admin requests by name. A failure raises ClickException, or with `skip_failed` is omitted."""
    results = {}
    for name, future in futures.items():
        try:
            results[name] = result_of(future)
        except click.ClickException:
            if not skip_failed:
                raise
    return results


def failed(message: str, error: KafkaError) -> click.ClickException:
    """Convert a librdkafka error to the exception that the command raises."""
    from confluent_kafka import KafkaError as Kafka

    no_response_codes = (Kafka._TIMED_OUT, Kafka._MSG_TIMED_OUT, Kafka._TRANSPORT, Kafka.REQUEST_TIMED_OUT)
    return NoResponseError(message) if error.code() in no_response_codes else click.ClickException(message)


def is_error(future: Future[Any], *codes: int) -> bool:
    """Wait for a request, and return whether it failed with one of the error codes.

    The result is False if the request succeeds, fails with another error, or is still pending after `TIMEOUT_S`. A
    later call of `result_of` reports those failures.
    """
    from confluent_kafka import KafkaException

    try:
        error = future.exception(TIMEOUT_S)
    except TimeoutError:
        return False
    return isinstance(error, KafkaException) and error.args[0].code() in codes


def explain(error: KafkaError) -> str:
    """Return the text of a Kafka error, with the next step if there is one."""
    text = re.sub(r"^(FindCoordinator response error: )?(Broker: |Local: )?", "", error.str()).rstrip(".")
    if text.endswith(": "):  # The broker sent an empty message.
        text += error.name()
    step = _NEXT_STEPS.get(error.name()) or denials.advice(error.name(), text)
    return f"{text}; {step}" if step else text


def is_end(partition: tuple[str, int], error: KafkaError) -> bool:
    """Classify a consumer's error event, and return whether it marks the end of a partition.

    librdkafka reports the end of a partition as an error. False means that the error is transient, so the caller should
    continue to poll. A permanent error raises ClickException.
    """
    from confluent_kafka import KafkaError as Kafka

    # librdkafka looks for the coordinator even of a consumer that joins no group. For a member of a group, the
    # caller must treat GROUP_AUTHORIZATION_FAILED as permanent.
    transient_codes = (
        Kafka._PARTITION_EOF,
        Kafka._TRANSPORT,
        Kafka._ALL_BROKERS_DOWN,
        Kafka.GROUP_AUTHORIZATION_FAILED,
    )
    if not error.retriable() and error.code() not in transient_codes:
        # Errors of the group or the connection have no topic.
        location = f"{partition[0]}-{partition[1]}: " if partition[0] else ""
        raise click.ClickException(location + explain(error))
    return error.code() == Kafka._PARTITION_EOF


def read_headers(message: Message) -> list[tuple[str, bytes | None]] | None:
    """Return a record's headers. If a header's name is not UTF-8, remove the headers from `message` and return None."""
    try:
        # For such a name, confluent-kafka returns a corrupt list and leaves an exception pending. `methodcaller` always
        # turns that into SystemError, whereas a direct call stops doing so once the interpreter has specialized it.
        return _get_headers(message) or []
    except UnicodeDecodeError, SystemError:
        message.set_headers([])  # Reading the cached list would crash the interpreter.
        return None
