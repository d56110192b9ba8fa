"""The formats and the sources of records that `strandline export` and `strandline.read` offer. They need no pyarrow."""

import functools
from typing import TYPE_CHECKING, Final
from uuid import UUID

from strandline_cli.client.connection import Target
from strandline_cli.store.bucket import BucketChoice, opened
from strandline_client.schemas.key_types import KEY_TYPES

if TYPE_CHECKING:
    from strandline_client.reading.source import OpenSource

VALUE_FORMATS: Final = ("bytes", "text", "json")
KEY_FORMATS: Final = tuple(dict.fromkeys((*VALUE_FORMATS, *KEY_TYPES)))


def cluster_source(target: Target) -> OpenSource:
    """Return the source that reads from brokers. Raises ClickException, CommandError."""
    from strandline_client.reading.protocol_source import open_cluster

    endpoint = target.endpoint()
    endpoint.validate()
    return functools.partial(open_cluster, endpoint)


def bucket_source(choice: BucketChoice, cluster_id: UUID | None) -> OpenSource:
    """Return the source that reads from a bucket."""
    from strandline_workers.export.bucket_source import open_bucket_source

    return functools.partial(open_bucket_source, functools.partial(opened, choice), cluster_id)
