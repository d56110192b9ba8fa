"""Show version 0.6.0 a purge that was interrupted after each deleted object: `make purge-downgrade`.

That version does not know the purge mark. It must still reject the cluster, even with `--allow-gaps`, and choose the same
predecessor as before. As a control, it must restore the cluster before the purge.
"""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from uuid import UUID

from tests.crash.old_upgrade_run import COMMIT
from tests.crash.point_run import say
from tests.crash.restore_run import restore
from tests.harness.tiered.bucket_support import OLD, ORDERS, put_partition, put_topic
from tests.real.earlier import checkout, running_from

from strandline_tiered.formats.cluster_record import ClusterRecord, Contents, encode_record
from strandline_tiered.formats.keys import ClaimName, RecordName
from strandline_tiered.restore.purge import purge_cluster
from strandline_tiered.stores.directory_store import DirectoryStore

CURRENT = UUID(int=77)
_PRINT_PREDECESSOR = """
import asyncio, pathlib, sys
from strandline_tiered.restore.cluster_catalog import read_clusters
from strandline_tiered.restore.lineage import predecessor
from strandline_tiered.stores.directory_store import DirectoryStore
print(predecessor(asyncio.run(read_clusters(DirectoryStore(pathlib.Path(sys.argv[1])))), ("shop", "demo")).cluster_id)
"""


class CopiedBucket(DirectoryStore):
    """Copies its directory before it deletes each object."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.folder = folder
        self.copies: list[Path] = []

    def save(self) -> None:
        self.copies.append(shutil.copytree(self.folder, self.folder.with_name(f"step-{len(self.copies)}")))

    async def delete(self, keys: Sequence[str]) -> None:
        for key in keys:
            self.save()
            await super().delete([key])


async def purge_in_steps(work: Path) -> list[Path]:
    """Purge a deleted cluster that has a namesake. Return the bucket before the purge, and at each of its steps."""
    bucket = CopiedBucket(work / "bucket")
    await put_partition(bucket, ORDERS.partition(0), (0, 10, 20))
    await put_topic(bucket, ORDERS, 1)
    await bucket.put(ORDERS.partition(0).key(ClaimName(4)), ())
    for cluster_id, deleted_at_ms in ((OLD, 1), (CURRENT, None)):
        record = ClusterRecord(cluster_id, "shop", "demo", 0, Contents(), deleted_at_ms=deleted_at_ms)
        await bucket.put(RecordName(1, 1).key(cluster_id), (encode_record(record),))
    bucket.save()
    await purge_cluster(bucket, OLD)
    await bucket.close()
    return bucket.copies


def restore_error(bucket: Path) -> str | None:
    try:
        restore(bucket, bucket.with_suffix(".data"), OLD, "--allow-gaps")
    except RuntimeError as error:
        return str(error).splitlines()[-1]
    return None


def main() -> None:
    with tempfile.TemporaryDirectory() as work, checkout(COMMIT) as earlier, running_from(earlier):
        whole, *interrupted = asyncio.run(purge_in_steps(Path(work)))
        assert restore_error(whole) is None
        for bucket in interrupted:
            error = restore_error(bucket) or "restored"
            say(f"{bucket.name}: {error}")
            assert "is an unfinished restore" in error or "the ACLs of cluster" in error
            chosen = subprocess.check_output(
                [sys.executable, "-P", "-c", _PRINT_PREDECESSOR, bucket], text=True
            )
            assert chosen.strip() == str(CURRENT)
    say(f"{COMMIT} rejected all {len(interrupted)} interrupted purges, and kept the predecessor")


if __name__ == "__main__":
    main()
