"""Which encryption settings are accepted."""

import pytest

from strandline_tiered.stores.encryption import Encryption


def test_case_and_line_ends_are_ignored():
    assert Encryption.parse("s3://b", "AWS:KMS", "alias/Events\r\n") == Encryption("aws:kms", "alias/Events")
    assert Encryption.parse("s3://b", "aes256", None).request_params() == {"ServerSideEncryption": "AES256"}
    assert Encryption.parse("gs://b", None, None) is None


@pytest.mark.parametrize(
    ("bucket", "type_name", "key_id", "message"),
    [
        ("gs://b", "aws:kms", "k", "only an s3:// bucket"),
        ("s3://b", None, "k", "set the type"),
        ("s3://b", "SSE-C", None, "set the type"),
        ("s3://b", "AES256", "k", "uses no KMS key"),
        ("s3://b", "aws:kms", "", "is not the ARN"),
        ("s3://b", "aws:kms", "two\nlines", "is not the ARN"),
    ],
)
def test_a_key_is_never_ignored(bucket, type_name, key_id, message):
    with pytest.raises(ValueError, match=message):
        Encryption.parse(bucket, type_name, key_id)
