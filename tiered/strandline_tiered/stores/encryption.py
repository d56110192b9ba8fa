"""The server-side encryption that writers request from S3.

S3 encrypts an object itself if the upload has certain headers, and a bucket policy can deny uploads that lack them.
`Encryption` validates the user's settings and provides the request parameters for these headers. The key is managed
either by S3 ("AES256") or by the AWS Key Management Service (KMS).

Only a request that creates an object carries the headers. S3 rejects them on reads and on the parts of a multipart
upload.
A copy does not inherit the encryption of its source, so it carries them too.

Under KMS, an ETag is not the MD5 of the content. The S3 store treats ETags as opaque, and verifies uploads with CRC-32C.
"""

import re
from dataclasses import dataclass
from typing import Final

KMS_TYPES: Final = ("aws:kms", "aws:kms:dsse")
ENCRYPTION_TYPES: Final = (*KMS_TYPES, "AES256")
"""The values of the header `x-amz-server-side-encryption`, as bucket policies spell them."""
_KEY_ID: Final = re.compile(r"[!-~]{1,2048}")


@dataclass(frozen=True, slots=True)
class Encryption:
    """One of `ENCRYPTION_TYPES`, and the KMS key. Without a key, KMS uses the AWS managed key `aws/s3`."""

    type: str
    key_id: str | None = None

    @classmethod
    def parse(cls, bucket: str, type_name: str | None, key_id: str | None) -> Encryption | None:
        """Return the encryption for the bucket with this URL, or None if none is requested. Raises ValueError."""
        if type_name is None and key_id is None:
            return None
        if not bucket.startswith("s3://"):
            raise ValueError("only an s3:// bucket accepts them; set a default key on other buckets")
        spellings = {name.lower(): name for name in ENCRYPTION_TYPES}
        encryption_type = spellings.get((type_name or "").strip().lower())
        if encryption_type is None:
            raise ValueError(f"set the type to one of {', '.join(ENCRYPTION_TYPES)}")
        if key_id is None:
            return cls(encryption_type)
        if encryption_type not in KMS_TYPES:
            raise ValueError(f"{encryption_type} uses no KMS key; remove the key, or use the type aws:kms")
        if not _KEY_ID.fullmatch(key_id.strip()):
            raise ValueError(f"{key_id!r} is not the ARN, id or alias of a KMS key")
        return cls(encryption_type, key_id.strip())

    def request_params(self) -> dict[str, str]:
        """Return the parameters for PutObject, CopyObject and CreateMultipartUpload."""
        params = {"ServerSideEncryption": self.type}
        if self.key_id is not None:
            params["SSEKMSKeyId"] = self.key_id
        return params
