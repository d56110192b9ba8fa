"""Plans and writes a set of manifests, for `strandline apply` and `strandline dev --manifests`.

A command first plans all manifests with `plan_checked` or `plan_each`, which write nothing. It can then show the
changes and the rejections, and pass the changes to `write_each`. The rules for a single manifest are in `apply_plan`.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence

from strandline_cli.store.apply_plan import ApplyPlanner
from strandline_cli.store.namespaces import put_namespace
from strandline_cli.store.object_change import ObjectChange
from strandline_cluster.model import CLUSTER, Object
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import StoreError
from strandline_cluster.validation.manifests import Document, FolderContent
from strandline_cluster.validation.schema import ManifestError, Problem

Planned = tuple[Document, ObjectChange]
"""A manifest, and the change that it would make."""
# Number of manifests that are written concurrently.
_WRITE_CONCURRENCY = 64


async def plan_checked(
    planner: ApplyPlanner, documents: Sequence[Document]
) -> tuple[list[Planned], list[str]]:
    """Return the changes and the reasons for rejections, including a scale-down that the controller would reject."""
    planned, rejections = await plan_each(planner, documents)
    for document, change in planned:
        problem = planner.scale_down_problem(change)
        if problem:
            rejections.append(str(Problem(problem, "", str(document.key), document.file)))
    return planned, rejections


async def plan_each(planner: ApplyPlanner, documents: Sequence[Document]) -> tuple[list[Planned], list[str]]:
    """Return the accepted changes and the reasons for rejections. Raises StoreError."""
    planned: list[Planned] = []
    rejections: list[str] = []
    # All Cluster manifests change the same object, so each is planned from the result of the previous one.
    cluster: Object | None = None
    for document in documents:
        is_cluster = document.key.kind == CLUSTER
        try:
            change = await planner.plan(document, cluster if is_cluster else None)
        except ManifestError as error:
            rejections.append(str(error))
            continue
        planned.append((document, change))
        if is_cluster:
            cluster = change.new
    return planned, rejections


async def write_each(
    planner: ApplyPlanner, planned: Sequence[Planned]
) -> AsyncIterator[tuple[Document, ObjectChange | ManifestError | StoreError]]:
    """Write the planned changes, and yield each manifest with its result, in the order of `planned`.

    The result is the change that was written, or the error that prevented it. An error does not stop the other changes.
    Changes are written concurrently, so that they share an fsync.
    """

    async def write(document: Document, change: ObjectChange) -> ObjectChange | ManifestError | StoreError:
        try:
            return await planner.write(document, change)
        except (ManifestError, StoreError) as error:
            return error

    for first in range(0, len(planned), _WRITE_CONCURRENCY):
        batch = planned[first : first + _WRITE_CONCURRENCY]
        results = await asyncio.gather(*(write(document, change) for document, change in batch))
        for (document, _), result in zip(batch, results, strict=True):
            yield document, result


def label_of(document: Document) -> str:
    """Return `kind/name`, as kubectl prints it."""
    return f"{document.key.kind.lower()}/{document.key.path}"


async def label_namespaces(store: SqliteStore, content: FolderContent) -> None:
    """Store the labels of the Namespace manifests."""
    for name, labels in content.namespaces.items():
        await put_namespace(store, name, labels)
