"""Keeps the store in sync with a directory of manifests.

`FolderSync` implements `strandline dev --manifests`, which is GitOps without Kubernetes. It polls the directory every
second (less often if the directory is large) and rereads only changed files. An invalid or rejected manifest is
reported once and changes nothing.

Like Argo CD and Flux, it prunes: an object that this process has applied is deleted after it is missing in two
consecutive polls. The object's deletionPolicy decides what happens to the records. Nothing is pruned if the directory
is missing, if any file is unreadable or invalid, or if the object's file exists but is empty. Files that were removed
while the process was not running are only reported.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Container, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from strandline_cli.dev.loss_guard import LossGuard
from strandline_cli.store.apply_plan import ANNOTATION_SOURCE, Applied, ApplyPlanner, ObjectChange
from strandline_cli.store.applying import (
    Planned,
    label_namespaces,
    label_of,
    plan_each,
    write_each,
)
from strandline_cli.store.namespaces import store_in
from strandline_cluster.model import CLUSTER, TOPIC, Topic
from strandline_cluster.sqlite_store import SqliteStore
from strandline_cluster.store import (
    Conflict,
    NotFound,
    StoreError,
)
from strandline_cluster.validation.manifests import (
    Document,
    FileCache,
    FolderContent,
    ManifestKey,
    load_path,
    manifest_files,
)
from strandline_cluster.validation.schema import ManifestError

_REPLICAS = "replicas"

POLL_INTERVAL_S = 1.0
# The pause between polls is at least this multiple of the time that a poll takes.
POLL_PAUSE_FACTOR = 20
POLLS_BEFORE_PRUNING = 2
# Path, modification time, size and inode of each file in a directory.
Signature = tuple[tuple[str, int, int, int], ...]


class FolderSync:
    """Keeps the store in sync with a directory of manifests, and reports each event as a line of text.

    A Cluster manifest's `replicas` is applied on the first poll and whenever it changes. `keep_replicas` skips it on
    the first poll, because the command line has set the number. `config` has the command line's topic defaults, which
    override those of the manifest. A `loss_guard` holds back the changes that would delete records.
    """

    def __init__(
        self,
        path: Path,
        store: SqliteStore,
        report: Callable[[str], None],
        *,
        keep_replicas: bool = False,
        config: Mapping[str, str] | None = None,
        loss_guard: LossGuard | None = None,
    ) -> None:
        self._path = path
        self._store = store
        self._report = report
        self._keep_replicas = keep_replicas
        self._config = dict(config or {})
        self._loss_guard = loss_guard
        # The manifests that were held back. `strandline apply` may have stored them since, so a revert must be applied too.
        self._held_back: set[ManifestKey] = set()
        self._signature: Signature | None = None
        self._known: FileCache = {}
        self._poll_duration_s = 0.0
        # The last applied version of each object, for detecting changes.
        self._applied: dict[ManifestKey, Document] = {}
        # The namespace of each applied object; an empty string is the Cluster's.
        self._namespaces: dict[ManifestKey, str] = {}
        self._missing: dict[ManifestKey, int] = {}
        self._reported: set[str] = set()
        self.content = FolderContent()
        """The manifests and problems that the last poll has read."""

    async def follow(self) -> None:
        """Poll the directory until cancelled."""
        while True:
            await asyncio.sleep(max(POLL_INTERVAL_S, POLL_PAUSE_FACTOR * self._poll_duration_s))
            try:
                await self.sync()
            except StoreError as error:
                self._report_once(f"the cluster store is unavailable: {error}")
                self._signature = None  # Forces a full sync on the next poll.

    async def sync(self) -> list[str]:
        """Poll once. Returns the names of the directory's Topics that exist in the Cluster's namespace."""
        started_s = time.monotonic()
        signature = await asyncio.to_thread(_signature_of, self._path)
        self._poll_duration_s = time.monotonic() - started_s
        if signature is None:
            self._report_once(f"{self._path} is missing; nothing is changed until it exists again")
            return []
        if signature == self._signature and not self._missing:
            return []
        # Parsing thousands of files would block the controller, which shares this event loop.
        try:
            content = await asyncio.to_thread(load_path, self._path, self._known)
        except FileNotFoundError:
            return []  # The directory was removed during this poll.
        self.content = content
        if self._signature is None:
            for line in content.skipped():
                self._report(line)
        if signature != self._signature:
            self._reported.clear()
        for problem in content.problems:
            self._report_once(f"rejected: {problem}")
        for file in sorted(content.unclear & {document.file for document in self._applied.values()}):
            self._report_once(
                f"{file} contains no manifest now; its objects are kept until the file is removed"
            )
        await label_namespaces(self._store, content)
        present = await self._apply(content)
        await self._prune(content)
        if self._signature is None:
            await self._report_leftovers(
                {document.key.name for document in content.documents if document.key.kind == TOPIC}
            )
        self._signature = signature
        return present

    async def _apply(self, content: FolderContent) -> list[str]:
        due = {document.key: document for document in content.documents if self._is_due(document)}
        self._held_back &= due.keys()
        marked = [self._with_overrides(document) for document in due.values()]
        async for document, change in self._write(marked, content):
            self._applied[document.key] = due.pop(document.key)
            self._namespaces[document.key] = change.namespace
            self._held_back.discard(document.key)
            if change.outcome is not Applied.UNCHANGED:
                self._report(f"{label_of(document)} {change.outcome}")
        present = {document.key: document for document in content.documents if document.key not in due}
        self._applied |= present
        return [key.name for key in present if key.kind == TOPIC and not self._namespaces[key]]

    def _is_due(self, document: Document) -> bool:
        before = self._applied.get(document.key)
        return before is None or before.object != document.object or document.key in self._held_back

    async def _write(self, documents: Sequence[Document], content: FolderContent) -> AsyncIterator[Planned]:
        """Apply the changed documents of `content`, and yield those that were accepted. Raises StoreError."""
        if not documents:
            return
        # An unchanged Cluster manifest still determines which namespace is the Cluster's own.
        clusters = [document for document in content.documents if document.key.kind == CLUSTER]
        planner = await ApplyPlanner.read(self._store, [*documents, *clusters])
        planned, rejections = await plan_each(planner, documents)
        planned = await self._without_losses(planner, planned)
        accepted = {document.key for document, _ in planned}
        is_cluster_rejected = any(
            document.key.kind == CLUSTER and document.key not in accepted for document in documents
        )
        if is_cluster_rejected or (content.problems and not clusters):
            planned = [
                (document, change) for document, change in planned if not self._defer(document, change)
            ]
        for rejection in rejections:
            self._report_once(f"rejected: {rejection}")
        for document, change in planned:
            for warning in change.warnings:
                self._report(f"warning: {label_of(document)}: {warning}")
            for sentence in change.retention_notes():
                self._report(f"note: {label_of(document)}: {sentence}")
            # As on Kubernetes, the manifest is still applied, because it may also enable authorization.
            if problem := planner.scale_down_problem(change):
                self._report(f"warning: {label_of(document)}: no broker is removed yet, because {problem}")
        async for document, result in write_each(planner, planned):
            if isinstance(result, StoreError):
                raise result
            if isinstance(result, ManifestError):
                self._report_once(f"rejected: {result}")
            else:
                yield document, result

    async def _without_losses(self, planner: ApplyPlanner, planned: list[Planned]) -> list[Planned]:
        """Return the changes that the guard lets pass, and report the others."""
        if self._loss_guard is None:
            return planned
        held_back = await self._loss_guard.check(planner, planned)
        self._held_back |= held_back.keys
        for document, change in planned:
            if document.key in held_back.keys:
                for warning in change.warnings:
                    self._report_once(f"warning: {label_of(document)}: {warning}")
        for line in held_back.lines:
            self._report_once(line)
        return [(document, change) for document, change in planned if document.key not in held_back.keys]

    def _defer(self, document: Document, change: ObjectChange) -> bool:
        """Report and return whether a Topic must wait for a rejected manifest, which may be the Cluster's.

        The Cluster may make a new Topic's namespace a tenant, or have the default for a setting that a Topic gives up.
        """
        kind, _, namespace = document.key
        if kind != TOPIC:
            return False
        if change.old is None:
            must_wait = bool(namespace) and not change.namespace
        else:
            unset = Topic.from_object(change.old).config.keys() - Topic.from_object(change.new).config.keys()
            must_wait = bool(unset and change.warnings)
        if must_wait:
            self._report_once(f"{label_of(document)} waits until the rejected manifests are corrected")
        return must_wait

    def _with_overrides(self, document: Document) -> Document:
        """Return the document with its source annotation and the command line's overrides."""
        marked = _with_source(document)
        if document.key.kind == CLUSTER and self._config:
            spec = marked.object["spec"]
            config = {**(spec.get("config") or {}), **self._config}
            marked = replace(marked, object={**marked.object, "spec": {**spec, "config": config}})
        if document.key.kind == CLUSTER and not self._replicas_changed(
            self._applied.get(document.key), document
        ):
            return replace(marked, given=marked.given - {_REPLICAS})
        return marked

    def _replicas_changed(self, before: Document | None, document: Document) -> bool:
        if before is None:
            return not self._keep_replicas
        was, now = (
            (_REPLICAS in version.given, version.object["spec"][_REPLICAS]) for version in (before, document)
        )
        return was != now

    async def _prune(self, content: FolderContent) -> None:
        declared = {document.key for document in content.documents}
        self._forget_former_keys(declared)
        # A rejected edit of a namespace changes the manifest's key, but must not delete its object.
        rejected = {(key.kind, key.name) for key in declared - self._applied.keys()}
        declared.update(key for key in self._applied if (key.kind, key.name) in rejected)
        self._missing = {
            key: self._missing.get(key, 0) + 1
            for key, document in self._applied.items()
            if key not in declared and not content.bad_files and document.file not in content.unclear
        }
        topic_names = _topic_names(content) if self._missing else set()
        for key, polls in list(self._missing.items()):
            if polls < POLLS_BEFORE_PRUNING:
                continue
            kind, name = key.kind, key.path
            store = store_in(self._store, self._namespaces[key])
            if kind == CLUSTER:
                self._report(
                    f"{kind.lower()}/{name} is no longer in {self._path}; the running cluster is unchanged"
                )
            elif await _delete(store, kind, key.name, still_declared=topic_names):
                self._report(f"{kind.lower()}/{name} deleted: its manifest was removed")
            # This comes last, so that the next poll retries after a StoreError.
            del self._missing[key], self._applied[key], self._namespaces[key]

    def _forget_former_keys(self, declared: set[ManifestKey]) -> None:
        """Forget each key whose object is now declared under another key. Without tenants, namespaces share objects."""
        stored_as = {key: key._replace(namespace=namespace) for key, namespace in self._namespaces.items()}
        declared_objects = {stored_as[key] for key in declared & stored_as.keys()}
        for key in stored_as.keys() - declared:
            if stored_as[key] in declared_objects:
                del self._applied[key], self._namespaces[key]

    async def _report_leftovers(self, declared: set[str]) -> None:
        objects, _ = await self._store.list(TOPIC)
        for obj in objects:
            metadata = obj["metadata"]
            if ANNOTATION_SOURCE in (metadata.get("annotations") or {}) and metadata["name"] not in declared:
                self._report(
                    f"topic/{metadata['name']} came from {metadata['annotations'][ANNOTATION_SOURCE]}, which is gone; it "
                    "stays (delete it with Kafka's tools, or restore the file and remove it while this runs)"
                )

    def _report_once(self, text: str) -> None:
        if text not in self._reported:
            self._reported.add(text)
            self._report(text)


def _with_source(document: Document) -> Document:
    """Annotate the document with its file name, so that a later start can recognize the object."""
    metadata = document.object["metadata"]
    annotations = {**(metadata.get("annotations") or {}), ANNOTATION_SOURCE: document.file}
    return replace(document, object={**document.object, "metadata": {**metadata, "annotations": annotations}})


def _topic_names(content: FolderContent) -> set[str]:
    return {
        Topic.from_object(document.object).topic_name
        for document in content.documents
        if document.key.kind == TOPIC
    }


async def _delete(store: SqliteStore, kind: str, name: str, *, still_declared: Container[str]) -> bool:
    """Delete an object. If its topic is in `still_declared`, the Topic was only renamed and the records are kept."""
    try:
        obj = await store.get(kind, name)
        uid = obj["metadata"]["uid"]
        if kind == TOPIC and Topic.from_object(obj).topic_name in still_declared:
            retain = {"op": "add", "path": "/spec/deletionPolicy", "value": "Retain"}
            await store.patch_if(kind, name, uid=uid, tests=[], operations=[retain])
        await store.delete_if(kind, name, uid=uid)
    except (NotFound, Conflict):
        return False  # Another writer deleted the object, or replaced it with its own.
    return True


def _signature_of(path: Path) -> Signature | None:
    """Return a value that changes when any manifest file changes, or None if the directory is missing."""
    if not path.is_dir():
        return None
    found = []
    try:
        files = manifest_files(path)
    except ManifestError as error:
        return ((str(error), 0, 0, 0),)  # `load_path` reports this error.
    except FileNotFoundError:
        return None
    for file in files:
        try:
            stat = file.stat()
        except OSError:
            continue
        found.append((str(file), stat.st_mtime_ns, stat.st_size, stat.st_ino))
    return tuple(found)
