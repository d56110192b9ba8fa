"""Applies a directory of manifests to the cluster store, and keeps applying it as the files change.

This implements `strandline dev --manifests`, which does for a local cluster what Argo CD or Flux do on Kubernetes.
`FolderSync` polls the directory every second, or less often if the directory is large. A poll has these steps:

1. Compute the directory's *signature*, which is the time, size and inode of each file. Stop if it has not changed.
2. Parse the files that changed. Each manifest becomes a `Document`, whose *key* is its kind, namespace and name.
3. Apply the new and changed manifests. An invalid or rejected manifest is reported once and changes nothing. An edit
   that would delete records can be *held back* until the user confirms it (see `loss_guard`).
4. *Prune*: delete each object that this process has applied, and whose manifest was missing in two consecutive polls. A
   Topic's deletionPolicy decides what happens to its records.

Pruning can delete data, so it needs certainty that the user removed the manifest. Nothing is pruned while the directory
is missing or any file is unreadable or invalid, and an object is kept while its file exists but is empty. Files that
were removed while this process was not running are only reported.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Container, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from strandline_cli.dev.loss_guard import LossGuard
from strandline_cli.store.apply_plan import BEING_DELETED, ApplyPlanner
from strandline_cli.store.applying import (
    Planned,
    label_namespaces,
    label_of,
    plan_each,
    write_each,
)
from strandline_cli.store.declarations import ANNOTATION_SOURCE
from strandline_cli.store.namespaces import namespaced_objects, store_in
from strandline_cli.store.object_change import Applied, ObjectChange
from strandline_cluster.model import CLUSTER, TOPIC, USER, Object, Topic
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import (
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
from strandline_operator.controller.topics.ownership import find_heir

_REPLICAS = "replicas"

POLL_INTERVAL_S = 1.0
# The pause between polls is at least this multiple of the time that the signature took to compute, so that watching a
# large directory uses only about 5% of a CPU.
POLL_PAUSE_FACTOR = 20
# A file can be absent for a moment while it is being replaced, so one poll that misses it is not enough.
POLLS_BEFORE_PRUNING = 2


class _FileVersion(NamedTuple):
    """The attributes of a file that show whether it has changed."""

    path: str
    modified_ns: int
    size: int
    inode: int


# The versions of all manifest files in a directory.
Signature = tuple[_FileVersion, ...]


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
        # The manifests that the loss guard held back. The user may have confirmed such an edit with `strandline apply`,
        # so the store may differ from `_applied`. These manifests are therefore applied even if they equal the last
        # applied version, as they do when the user reverts the edit.
        self._held_back: set[ManifestKey] = set()
        # The directory's signature at the last complete poll. It is None before the first poll and after a StoreError.
        self._signature: Signature | None = None
        self._file_cache: FileCache = {}
        self._poll_duration_s = 0.0
        # The last applied version of each object, for detecting changes.
        self._applied: dict[ManifestKey, Document] = {}
        # The namespace of each applied object; an empty string is the Cluster's.
        self._namespaces: dict[ManifestKey, str] = {}
        # For each applied object whose manifest is gone, the number of consecutive polls that have missed it.
        self._missing_polls: dict[ManifestKey, int] = {}
        # Whether the last poll could not apply a manifest because its object was still being deleted.
        self._awaits_deletion = False
        self._has_reported_leftovers = False
        # The lines that `_report_once` has printed since the directory last changed.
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
        """Poll once, and return the names of the directory's Topics that are up to date in the Cluster's namespace.

        The result is empty if the poll had nothing to do, because the directory is missing or unchanged. Raises
        StoreError.
        """
        started_s = time.monotonic()
        signature = await asyncio.to_thread(_signature_of, self._path)
        self._poll_duration_s = time.monotonic() - started_s
        if signature is None:
            self._report_once(f"{self._path} is missing; nothing is changed until it exists again")
            return []
        # A manifest that was missing in the last poll needs another poll before it is pruned, even if no file has
        # changed. So does a manifest that waits for the end of a deletion.
        if signature == self._signature and not self._missing_polls and not self._awaits_deletion:
            return []
        # Parsing thousands of files would block the controller, which shares this event loop.
        try:
            content = await asyncio.to_thread(load_path, self._path, self._file_cache)
        except FileNotFoundError:
            return []  # The directory was removed during this poll.
        self.content = content
        is_full_sync = self._signature is None
        if is_full_sync:
            for line in content.skipped():
                self._report(line)
        if signature != self._signature:
            self._reported.clear()
        self._report_problems(content)
        await label_namespaces(self._store, content)
        applied_topics = await self._apply(content)
        await self._prune(content)
        # An invalid file may declare any object.
        if not self._has_reported_leftovers and not content.bad_files:
            await self._report_leftovers(content)
            self._has_reported_leftovers = True
        self._signature = signature
        return applied_topics

    def _report_problems(self, content: FolderContent) -> None:
        for problem in content.problems:
            self._report_once(f"rejected: {problem}")
        applied_files = {document.file for document in self._applied.values()}
        for file in sorted(content.unclear & applied_files):
            self._report_once(
                f"{file} contains no manifest now; its objects are kept until the file is removed"
            )

    async def _apply(self, content: FolderContent) -> list[str]:
        """Apply the new and changed manifests. Return the up-to-date Topics in the Cluster's namespace."""
        pending = {document.key: document for document in content.documents if self._needs_applying(document)}
        self._held_back &= pending.keys()
        documents = [self._with_overrides(document) for document in pending.values()]
        async for document, change in self._write(documents, content):
            self._applied[document.key] = pending.pop(document.key)
            self._namespaces[document.key] = change.namespace
            self._held_back.discard(document.key)
            if change.outcome is not Applied.UNCHANGED:
                self._report(f"{label_of(document)} {change.outcome}")
        # The manifests that are still pending were rejected, deferred or held back.
        up_to_date = {document.key: document for document in content.documents if document.key not in pending}
        self._applied |= up_to_date
        return [key.name for key in up_to_date if key.kind == TOPIC and not self._namespaces[key]]

    def _needs_applying(self, document: Document) -> bool:
        before = self._applied.get(document.key)
        return before is None or before.object != document.object or document.key in self._held_back

    async def _write(self, documents: Sequence[Document], content: FolderContent) -> AsyncIterator[Planned]:
        """Apply the changed documents of `content`, and yield those that were accepted. Raises StoreError."""
        self._awaits_deletion = False
        if not documents:
            return
        # An unchanged Cluster manifest still determines which namespace is the Cluster's own.
        clusters = [document for document in content.documents if document.key.kind == CLUSTER]
        planner = await ApplyPlanner.read(self._store, [*documents, *clusters])
        planned, rejections = await plan_each(planner, documents)
        self._awaits_deletion = any(rejection.endswith(BEING_DELETED) for rejection in rejections)
        planned = await self._without_losses(planner, planned)
        # Topics can depend on the Cluster's defaults and tenants. If the Cluster's manifest was not accepted, or may be
        # among the invalid files, such Topics must wait, because they would be applied against the old Cluster.
        accepted = {document.key for document, _ in planned}
        is_cluster_rejected = any(
            document.key.kind == CLUSTER and document.key not in accepted for document in documents
        )
        may_cluster_be_invalid = bool(content.problems) and not clusters
        if is_cluster_rejected or may_cluster_be_invalid:
            planned = self._without_dependent_topics(planned)
        for rejection in rejections:
            self._report_once(f"rejected: {rejection}")
        for document, change in planned:
            self._report_warnings(planner, document, change)
        async for document, result in write_each(planner, planned):
            if isinstance(result, StoreError):
                raise result
            if isinstance(result, ManifestError):
                self._report_once(f"rejected: {result}")
            else:
                yield document, result

    def _report_warnings(self, planner: ApplyPlanner, document: Document, change: ObjectChange) -> None:
        for warning in change.warnings:
            self._report(f"warning: {label_of(document)}: {warning}")
        for sentence in change.retention_notes():
            self._report(f"note: {label_of(document)}: {sentence}")
        # As on Kubernetes, the manifest is still applied, because it may also enable authorization.
        problem = planner.scale_down_problem(change)
        if problem:
            self._report(f"warning: {label_of(document)}: no broker is removed yet, because {problem}")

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

    def _without_dependent_topics(self, planned: list[Planned]) -> list[Planned]:
        """Return the changes that are safe while the Cluster's manifest is rejected, and report the others."""
        independent: list[Planned] = []
        for document, change in planned:
            if _depends_on_cluster(document, change):
                self._report_once(f"{label_of(document)} waits until the rejected manifests are corrected")
            else:
                independent.append((document, change))
        return independent

    def _with_overrides(self, document: Document) -> Document:
        """Return the document as it is to be applied, with an annotation that names its file.

        A Cluster also gets the topic defaults from the command line. Its `replicas` is applied only if the user has
        edited that field, so that an unrelated edit does not undo a change of size that a command has made.
        """
        marked = _with_source(document)
        if document.key.kind != CLUSTER:
            return marked
        if self._config:
            spec = marked.object["spec"]
            config = {**(spec.get("config") or {}), **self._config}
            marked = replace(marked, object={**marked.object, "spec": {**spec, "config": config}})
        if self._replicas_changed(self._applied.get(document.key), document):
            return marked
        # A field that is not in `given` counts as omitted from the manifest, so the cluster keeps its size.
        return replace(marked, given=marked.given - {_REPLICAS})

    def _replicas_changed(self, before: Document | None, document: Document) -> bool:
        """Return whether to apply a Cluster's `replicas`. `before` is the last applied manifest, or None at first."""
        if before is None:
            return not self._keep_replicas
        was_given = _REPLICAS in before.given
        is_given = _REPLICAS in document.given
        has_new_value = before.object["spec"][_REPLICAS] != document.object["spec"][_REPLICAS]
        return bool(has_new_value or was_given != is_given)

    def _count_missing(self, content: FolderContent) -> None:
        """Count one more poll for each applied object whose manifest is certainly gone, and reset the other counts."""
        declared = {document.key for document in content.documents}
        self._forget_former_keys(declared)
        # If the user edits a manifest's namespace, its key changes. If that edit is rejected, the old key is missing and
        # the new one was never applied. Treat the old key as still declared, so that a rejected edit deletes nothing.
        rejected = {(key.kind, key.name) for key in declared - self._applied.keys()}
        declared.update(key for key in self._applied if (key.kind, key.name) in rejected)
        missing_polls: dict[ManifestKey, int] = {}
        for key, document in self._applied.items():
            may_still_exist = bool(content.bad_files) or document.file in content.unclear
            if key not in declared and not may_still_exist:
                missing_polls[key] = self._missing_polls.get(key, 0) + 1
        self._missing_polls = missing_polls

    async def _prune(self, content: FolderContent) -> None:
        """Delete the objects whose manifests have been missing for long enough. The Cluster is never deleted."""
        self._count_missing(content)
        topic_names = _topic_names(content) if self._missing_polls else set()
        for key, polls in list(self._missing_polls.items()):
            if polls < POLLS_BEFORE_PRUNING:
                continue
            label = f"{key.kind.lower()}/{key.path}"
            store = store_in(self._store, self._namespaces[key])
            if key.kind == CLUSTER:
                self._report(f"{label} is no longer in {self._path}; the running cluster is unchanged")
            else:
                was_deleted = await _delete(store, key.kind, key.name, still_declared=topic_names)
                if was_deleted:
                    self._report(f"{label} deleted: its manifest was removed")
            # This comes last, so that the next poll retries after a StoreError.
            del self._missing_polls[key], self._applied[key], self._namespaces[key]

    def _forget_former_keys(self, declared: set[ManifestKey]) -> None:
        """Forget each key whose object is now declared under another key, so that the object is not pruned.

        A namespace that is not a tenant has no objects of its own. If a manifest moves between two such namespaces, its
        key changes although it still describes the same stored object.
        """
        stored_as = {key: key._replace(namespace=namespace) for key, namespace in self._namespaces.items()}
        declared_objects = {stored_as[key] for key in declared & stored_as.keys()}
        for key in stored_as.keys() - declared:
            if stored_as[key] in declared_objects:
                del self._applied[key], self._namespaces[key]

    async def _report_leftovers(self, content: FolderContent) -> None:
        """Report the Topics and Users whose manifests were removed while this process was not running."""
        applied = {key._replace(namespace=namespace) for key, namespace in self._namespaces.items()}
        # The namespace in which an object is stored is unknown until its manifest is applied.
        declared = {document.key for document in content.documents}
        unapplied = {(key.kind, key.name) for key in declared - self._applied.keys()}
        topics, _ = await self._store.list(TOPIC)
        declared_topics = [
            topic for topic in map(Topic.from_object, topics) if ManifestKey(TOPIC, topic.name) in applied
        ]
        users, _ = await self._store.list(USER)
        for obj in (*topics, *users, *await namespaced_objects(self._store)):
            metadata = obj["metadata"]
            key = ManifestKey(obj["kind"], metadata["name"], metadata.get("namespace") or "")
            source = (metadata.get("annotations") or {}).get(ANNOTATION_SOURCE)
            is_declared = key in applied or (key.kind, key.name) in unapplied
            if source and not is_declared and not metadata.get("deletionTimestamp"):
                advice = _leftover_advice(key, obj, declared_topics)
                self._report(
                    f"{key.kind.lower()}/{key.path} is no longer in {source}; it stays until you {advice}"
                )

    def _report_once(self, text: str) -> None:
        if text not in self._reported:
            self._reported.add(text)
            self._report(text)


def _leftover_advice(key: ManifestKey, obj: Object, declared_topics: Sequence[Topic]) -> str:
    """Return how to delete an object without a manifest. `declared_topics` are those of the Cluster's namespace."""
    if key.kind == USER:
        option = f" --namespace {key.namespace}" if key.namespace else ""
        return f"run: strandline delete user {key.name}{option}"
    heir = find_heir(Topic.from_object(obj), declared_topics)
    if heir is not None:
        return f"pass its records to topic/{heir.name} with: strandline delete topic {key.name}"
    return "restore its manifest and remove it while this runs"


def _depends_on_cluster(document: Document, change: ObjectChange) -> bool:
    """Return whether a change of a Topic could have another effect once the Cluster's manifest is applied."""
    if document.key.kind != TOPIC:
        return False
    if change.old is None:
        # The Topic would be created in the Cluster's namespace, but the Cluster may make its own namespace a tenant.
        return bool(document.key.namespace) and not change.namespace
    # The Topic exists. If the edit removes a setting, the user may have moved it to the Cluster's defaults. Without
    # those defaults another value would apply, so the edit waits if it also has warnings.
    old_settings = Topic.from_object(change.old).config.keys()
    new_settings = Topic.from_object(change.new).config.keys()
    removed_settings = old_settings - new_settings
    return bool(removed_settings and change.warnings)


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
    """Delete an object, and return False if another writer has deleted or replaced it first.

    `still_declared` has the Kafka names of the topics that the directory declares now. If a Topic's Kafka name is among
    them, the user has only renamed the object. Its deletionPolicy is then set to Retain first, so that the records are
    kept.
    """
    try:
        obj = await store.get(kind, name)
        uid = obj["metadata"]["uid"]
        if kind == TOPIC and Topic.from_object(obj).topic_name in still_declared:
            retain = {"op": "add", "path": "/spec/deletionPolicy", "value": "Retain"}
            await store.patch_if(kind, name, uid=uid, tests=[], operations=[retain])
        await store.delete_if(kind, name, uid=uid)
    except NotFound, Conflict:
        return False  # Another writer deleted the object, or replaced it with its own.
    return True


def _signature_of(path: Path) -> Signature | None:
    """Return a value that changes when any manifest file changes, or None if the directory is missing."""
    if not path.is_dir():
        return None
    versions = []
    try:
        files = manifest_files(path)
    except ManifestError as error:
        return (_FileVersion(str(error), 0, 0, 0),)  # A new error counts as a change. `load_path` reports it.
    except FileNotFoundError:
        return None
    for file in files:
        try:
            stat = file.stat()
        except OSError:
            continue
        versions.append(_FileVersion(str(file), stat.st_mtime_ns, stat.st_size, stat.st_ino))
    return tuple(versions)
