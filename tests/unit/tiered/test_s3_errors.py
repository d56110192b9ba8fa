"""The mapping of S3 errors to store errors, and the parsing of bucket URLs."""

import asyncio
from typing import Any

import aiohttp
import pytest
from botocore import exceptions

from strandline_tiered.stores.object_store import (
    CorruptResponse,
    InvalidKey,
    NoSuchObject,
    ObjectExists,
    ObjectStoreError,
    Rejected,
    Unavailable,
)
from strandline_tiered.stores.s3_client import MAX_PARTS, MAX_SERVER_MESSAGE_CHARS, S3Config, foreign_errors


def client_error(code: str, status: int, message: str = "", **headers: str) -> exceptions.ClientError:
    response: Any = {
        "Error": {"Code": code, "Message": message},
        "ResponseMetadata": {"HTTPStatusCode": status, "HTTPHeaders": headers},
    }
    return exceptions.ClientError(response, "Whatever")


def mapped(error: BaseException) -> ObjectStoreError:
    with pytest.raises(ObjectStoreError) as raised, foreign_errors("get", "a/b"):
        raise error
    return raised.value


@pytest.mark.parametrize(
    ("code", "status", "kind"),
    [
        ("NoSuchKey", 404, NoSuchObject),
        ("404", 404, NoSuchObject),  # of HEAD, which has no body
        ("NoSuchBucket", 404, Rejected),
        ("PreconditionFailed", 412, ObjectExists),
        ("412", 412, ObjectExists),
        ("ConditionalRequestConflict", 409, Unavailable),
        ("OperationAborted", 409, Unavailable),
        ("SlowDown", 503, Unavailable),
        ("503", 503, Unavailable),
        ("InternalError", 500, Unavailable),
        ("InternalError", 200, Unavailable),  # S3 may say so after it answered 200
        ("RequestTimeout", 400, Unavailable),
        ("TooManyRequests", 429, Unavailable),
        ("NoSuchUpload", 404, Unavailable),
        ("BadDigest", 400, CorruptResponse),
        ("IncompleteBody", 400, CorruptResponse),
        ("AccessDenied", 403, Rejected),
        ("403", 403, Rejected),
        ("SignatureDoesNotMatch", 403, Rejected),
        ("RequestTimeTooSkewed", 403, Rejected),
        ("PermanentRedirect", 301, Rejected),
        ("NotImplemented", 501, Rejected),
        ("SomethingNew", 400, Rejected),
        ("SomethingNew", 502, Unavailable),
        ("KeyTooLongError", 400, InvalidKey),
    ],
)
def test_error_responses_map_to_store_errors(code: str, status: int, kind: type[ObjectStoreError]) -> None:
    error = mapped(client_error(code, status, "words of  the\nserver"))
    assert type(error) is kind
    if isinstance(error, Rejected):
        assert error.reason == ("AccessDenied" if code == "403" else code)
        assert "words of the server" in str(error)
        assert "get a/b" in str(error)


def test_retry_after_is_parsed() -> None:
    for value, expected in (("7", 7.0), ("", None), ("Wed, 21 Oct 2026 07:28:00 GMT", None), ("-1", None)):
        error = mapped(client_error("SlowDown", 503, **{"retry-after": value}))
        assert isinstance(error, Unavailable)
        assert error.retry_after_s == expected


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (exceptions.EndpointConnectionError(endpoint_url="http://h", error="refused"), Unavailable),
        (exceptions.ReadTimeoutError(endpoint_url="http://h", error="late"), Unavailable),
        (exceptions.ConnectionClosedError(endpoint_url="http://h", error="closed"), Unavailable),
        (exceptions.HTTPClientError(error="?"), Unavailable),
        (exceptions.NoCredentialsError(), Rejected),
        (exceptions.IncompleteReadError(actual_bytes=1, expected_bytes=2), CorruptResponse),
        (exceptions.FlexibleChecksumError(error_msg="differs"), CorruptResponse),
        (aiohttp.ClientPayloadError("cut"), Unavailable),
        (aiohttp.ServerDisconnectedError(), Unavailable),
        (TimeoutError(), Unavailable),
        (ConnectionResetError(), Unavailable),
    ],
    ids=lambda value: type(value).__name__ if isinstance(value, Exception) else value.__name__,
)
def test_transport_failures_map_to_store_errors(error: Exception, kind: type[ObjectStoreError]) -> None:
    assert type(mapped(error)) is kind


def test_a_long_error_message_is_truncated() -> None:
    assert (
        len(str(mapped(client_error("AccessDenied", 403, "no " * 10_000)))) < MAX_SERVER_MESSAGE_CHARS + 100
    )


@pytest.mark.parametrize("error", [asyncio.CancelledError(), ZeroDivisionError(), Rejected("r", "m")])
def test_other_exceptions_pass_through(error: BaseException) -> None:
    with pytest.raises(type(error)) as raised, foreign_errors("get", "a"):
        raise error
    assert raised.value is error


def test_a_bucket_is_named_by_a_url() -> None:
    assert S3Config.of_url("s3://b") == S3Config("b")
    assert S3Config.of_url("s3://b/p/q/", endpoint_url="http://h:9", region="eu") == S3Config(
        "b", "p/q", endpoint_url="http://h:9", region="eu"
    )


@pytest.mark.parametrize("url", ["", "b", "http://b", "s3://", "s3:///p", "s3://b//p", "s3://b/../c"])
def test_a_url_that_names_no_bucket_is_rejected(url: str) -> None:
    with pytest.raises(ValueError, match=r"."):
        S3Config.of_url(url)


@pytest.mark.parametrize("endpoint", ["h:9000", "ftp://h", "http://", "http://user:secret@h"])
def test_an_endpoint_is_an_address_without_secrets(endpoint: str) -> None:
    with pytest.raises(ValueError, match="endpoint") as refusal:
        S3Config("b", endpoint_url=endpoint)
    assert "secret" not in str(refusal.value)


def test_parts_grow_with_objects_that_would_have_too_many() -> None:
    config = S3Config("b", part_bytes=5 << 20)
    assert config.part_bytes_for(1 << 30) == 5 << 20
    size = 100 << 30
    assert -(-size // config.part_bytes_for(size)) <= MAX_PARTS
