"""Manifests into the store of a `strandline dev` cluster, by `strandline apply` or from a folder that `dev` follows.

`plan_change` says what a manifest would change, which `strandline diff` shows and `apply_document` does.

`apply_document` says what `kubectl apply` would say. The embedded store holds one Cluster: a manifest's Cluster,
whatever its name, configures that one, and every Topic and Rebalance belongs to it, whatever its clusterRef says. So
manifests written for Kubernetes work unchanged.

`FolderSync` applies a folder and follows it (`strandline dev --manifests`): GitOps without Kubernetes. It looks at
files every second, at those of a large folder less often, and reads again only what changed in size or time. What
cannot be parsed or is refused is reported once and changes nothing.

Pruning: when this process saw an object in the folder and it is gone in two looks in a row, the object is deleted, as
Argo CD or Flux with pruning would; its deletionPolicy decides about the records. Four things never delete: a folder
that is away, a folder with a file that cannot be read or parsed (what it holds is unknown), a file that is there but
holds nothing, and files that vanished while nobody looked (a later start only reports such objects: absence is no
order to delete).
"""

from __future__ import annotations

import asyncio
import copy
import json
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path
from typing import Any

import click

from strandline_broker.cluster.json_patch import apply as apply_patch
from strandline_broker.cluster.json_patch import pointer
from strandline_broker.cluster.model import CLUSTER, TOPIC, Object
from strandline_broker.cluster.sqlite_store import SqliteStore
from strandline_broker.cluster.store import (
    AlreadyExists,
    Conflict,
    NotFound,
    Operation,
    StoreError,
    decide_again,
)
from strandline_operator.cli.layout import CLUSTER_NAME, DEFAULT_DATA_DIR, open_store
from strandline_operator.cli.output import escape_json
from strandline_operator.cli.words import files
from strandline_operator.validation.manifests import (
    MAX_FILE_BYTES,
    Document,
    FolderContent,
    Known,
    combined,
    load_path,
    load_text,
    manifest_files,
    validate,
)
from strandline_operator.validation.schema import ManifestError, Problem, child_path

# Decided by how `strandline dev` was started, not by a manifest.
_GIVEN_BY_COMMAND_LINE = ("flush", "tiering")
_REPLICAS = "replicas"

POLL_INTERVAL_S = 1.0
# Between two looks, so many times as long as one takes.
REST_FACTOR = 20
ANNOTATION_SOURCE = "strandline.io/manifest"
LOOKS_BEFORE_PRUNING = 2
# Kind and name of an object.
Key = tuple[str, str]
# Name, time, size and inode of each file of a folder.
Signature = tuple[tuple[str, int, int, int], ...]

# Manifests that are applied together.
_AT_ONCE = 64
# Instead of a file: standard input.
_STDIN = "-"


def _manifest_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options that say what is applied, and to which cluster."""
    for option in (
        click.argument("others", nargs=-1, metavar=""),
        click.option(
            "--data-dir", type=click.Path(path_type=Path), default=DEFAULT_DATA_DIR, show_default=True
        ),
        click.option(
            "-f",
            "--filename",
            "names",
            multiple=True,
            metavar="FILE|FOLDER|-",
            shell_complete=files,
            help="Manifest file, folder (with all below it), or - for standard input; any number of times.",
        ),
    ):
        command = option(command)
    return command


@click.command()
@_manifest_options
@click.option(
    "--dry-run",
    is_flag=False,
    flag_value="server",
    default="none",
    # The words that kubectl takes.
    type=click.Choice(["none", "server", "client"]),
    metavar="",
    help="Say what would be done, and do nothing.",
)
def apply(names: Sequence[str], data_dir: Path, others: Sequence[str], dry_run: str) -> None:
    """Apply manifests: create what is missing, change what differs. Nothing is applied if any manifest is invalid."""
    documents = _documents(names, others)
    asyncio.run(_apply_all(data_dir, documents, dry_run=dry_run != "none"))


@click.command()
@_manifest_options
def diff(names: Sequence[str], data_dir: Path, others: Sequence[str]) -> None:
    """Show what `apply` would change, field by field, and change nothing.

    Exit code 0: nothing would change; 1: something would; 2: it cannot be told.
    """
    try:
        changed = asyncio.run(_show_changes(data_dir, _documents(names, others)))
    except click.ClickException as error:
        error.exit_code = 2  # type: ignore[misc]
        raise
    sys.exit(1 if changed else 0)


def _documents(names: Sequence[str], others: Sequence[str]) -> list[Document]:
    """Return all manifests of files and folders. Raises ClickException if any is invalid, or there is none."""
    if others or not names:
        wanted = " ".join(f"-f {name}" for name in (*names, *others)[:3]) or "-f FILE"
        raise click.UsageError(f"each file needs its own -f, as in {wanted}; or name their folder")
    # Each once, as `-f . -f orders.yaml` means it.
    content = combined([_load(name) for name in dict.fromkeys(names)])
    if content.problems:
        raise click.ClickException("\n".join(map(str, content.problems)))
    for line in content.skipped():
        click.echo(line, err=True)
    if not content.documents:
        raise click.ClickException(f"{', '.join(names)}: no strandline.io manifests")
    return content.documents


def _load(name: str) -> FolderContent:
    if name == _STDIN:
        return load_text(sys.stdin.buffer.read(MAX_FILE_BYTES + 1), "standard input")
    if "://" in name:
        raise click.ClickException(
            f"{name}: addresses are not fetched; look at what is there, then: curl -fsSL {name} | strandline apply -f -"
        )
    try:
        return load_path(Path(name))
    except FileNotFoundError as error:
        raise click.ClickException(str(error)) from error


async def _show_changes(data_dir: Path, documents: Sequence[Document]) -> bool:
    """Print what would change; say whether anything would."""
    refused: list[str] = []
    changed = False
    async with open_store(data_dir) as store:
        async for _, change in _each(store, documents, plan_change):
            if isinstance(change, Exception):
                refused.append(str(change))
            elif change.outcome is not Applied.UNCHANGED:
                changed = True
                click.echo("\n".join(change.lines()))
    if refused:
        raise click.ClickException("\n".join(refused))
    return changed


async def _apply_all(data_dir: Path, documents: Sequence[Document], *, dry_run: bool) -> None:
    refused: list[str] = []
    async with open_store(data_dir) as store:
        async for document, change in _each(store, documents, plan_change if dry_run else apply_document):
            if isinstance(change, Exception):
                refused.append(str(change))
                continue
            (kind, name), outcome = document.key, change.outcome
            click.echo(f"{kind.lower()}/{name} {outcome}{' (dry run)' if dry_run else ''}")
            source = await _followed_file(store, document) if outcome is Applied.CONFIGURED else ""
            if source:
                click.echo(
                    f"warning: {source} in the folder of --manifests declares {name}, too, and wins at the next start: "
                    "change it there",
                    err=True,
                )
    if refused:
        raise click.ClickException("\n".join(refused))


async def _each(
    store: SqliteStore,
    documents: Sequence[Document],
    work: Callable[[SqliteStore, str, Document], Awaitable[ObjectChange]],
) -> AsyncIterator[tuple[Document, ObjectChange | ManifestError | StoreError]]:
    """Yield what became of each document, in their order. Several are under way at once: they share a sync of the disk.

    Raises StoreError when the store does not even say which cluster it has.
    """
    cluster = await store.cluster_name(CLUSTER_NAME)

    async def outcome(document: Document) -> ObjectChange | ManifestError | StoreError:
        try:
            return await work(store, cluster, document)
        except (ManifestError, StoreError) as error:
            return error

    for first in range(0, len(documents), _AT_ONCE):
        some = documents[first : first + _AT_ONCE]
        for pair in zip(some, await asyncio.gather(*map(outcome, some)), strict=True):
            yield pair


async def _followed_file(store: SqliteStore, document: Document) -> str:
    """Return the file of `strandline dev --manifests` that also declares a Topic, unless it is this one."""
    kind, name = document.key
    if kind != TOPIC:
        return ""
    found = await store.get(kind, name)
    source: str = (found["metadata"].get("annotations") or {}).get(ANNOTATION_SOURCE, "")
    return "" if source and document.file.endswith(source) else source


class Applied(StrEnum):
    """What became of an object."""

    CREATED = "created"
    CONFIGURED = "configured"
    UNCHANGED = "unchanged"


def localize(manifest: Object, cluster: str) -> Object:
    """Return the manifest as it is stored here: for the one Cluster that there is, by its name."""
    local = copy.deepcopy(manifest)
    local["metadata"].pop("namespace", None)
    if local["kind"] == CLUSTER:
        local["metadata"]["name"] = cluster
    else:
        local["spec"]["clusterRef"]["name"] = cluster
    return local


@dataclass(frozen=True, slots=True)
class ObjectChange:
    """What a manifest makes of an object. `old` is None where there is none yet."""

    old: Object | None
    new: Object
    operations: Sequence[Operation] = ()

    @property
    def outcome(self) -> Applied:
        """What becomes of the object."""
        if self.old is None:
            return Applied.CREATED
        return Applied.CONFIGURED if self.operations else Applied.UNCHANGED

    def lines(self) -> list[str]:
        """Return each field that changes, as it was and as it will be."""
        name = f"{self.new['kind'].lower()}/{self.new['metadata']['name']}"
        before, after = _fields(self.old or {}), _fields(self.new)
        lines = ["--- /dev/null" if self.old is None else f"--- {name}", f"+++ {name}"]
        for path in sorted({*before, *after}):
            if before.get(path) != after.get(path):
                lines += [
                    f"{sign}{path}: {fields[path]}"
                    for sign, fields in (("-", before), ("+", after))
                    if path in fields
                ]
        return lines


def _fields(obj: Object) -> dict[str, str]:
    """Return the fields that manifests have, by path, with their values as JSON."""
    found: dict[str, str] = {}
    metadata = obj.get("metadata") or {}
    waiting: list[tuple[str, Any]] = [("spec", obj.get("spec"))]
    waiting += [(f"metadata.{name}", metadata.get(name)) for name in ("labels", "annotations")]
    while waiting:
        path, value = waiting.pop()
        if isinstance(value, dict) and value:
            waiting += [(child_path(path, key), inner) for key, inner in value.items()]
        elif value is not None:
            found[path] = escape_json(json.dumps(value, ensure_ascii=False))
    return found


async def plan_change(store: SqliteStore, cluster: str, document: Document) -> ObjectChange:
    """Return what a manifest changes; writes nothing.

    Raises ManifestError when the change is refused (a partition decrease, say), and the store's errors.
    """
    wanted = localize(document.object, cluster)
    kind, name = wanted["kind"], wanted["metadata"]["name"]
    try:
        old = await store.get(kind, name)
    except NotFound:
        return ObjectChange(None, wanted)
    if old["metadata"].get("deletionTimestamp"):
        message = "is being deleted; apply it again when it is gone"
        raise ManifestError([Problem(message, "", f"{kind} {name}", document.file)])
    if kind == CLUSTER:
        kept = _GIVEN_BY_COMMAND_LINE if _REPLICAS in document.given else (*_GIVEN_BY_COMMAND_LINE, _REPLICAS)
        wanted["spec"] |= {key: old["spec"][key] for key in kept if key in old["spec"]}
    try:
        operations = _difference(old, validate(wanted, old))
    except ManifestError as error:
        raise ManifestError([problem.at(document.file) for problem in error.problems]) from None
    return ObjectChange(old, apply_patch(old, operations), operations)


async def apply_document(store: SqliteStore, cluster: str, document: Document) -> ObjectChange:
    """Create or change the object that a manifest declares. Raises as `plan_change` does."""

    async def attempt() -> ObjectChange:
        change = await plan_change(store, cluster, document)
        kind, old = change.new["kind"], change.old
        if old is None:
            await store.create(kind, change.new)
        elif change.operations:
            uid, name = old["metadata"]["uid"], old["metadata"]["name"]
            tests = [("/spec", old["spec"]), ("/metadata/deletionTimestamp", None)]
            await store.patch_if(kind, name, uid=uid, tests=tests, operations=change.operations)
        return change

    changed = (AlreadyExists, Conflict, NotFound)
    try:
        return await decide_again(attempt, changed=changed)
    except changed:
        problem = Problem("changed all the time; try again", "", " ".join(document.key), document.file)
        raise ManifestError([problem]) from None


def _difference(old: Object, wanted: Object) -> list[Operation]:
    """Return the patch: spec as declared; labels and annotations added, those of others left alone."""
    operations: list[Operation] = []
    if old["spec"] != wanted["spec"]:
        operations.append({"op": "replace", "path": "/spec", "value": wanted["spec"]})
    for field in ("labels", "annotations"):
        declared: dict[str, Any] = wanted["metadata"].get(field) or {}
        present: dict[str, Any] = old["metadata"].get(field) or {}
        missing = {key: value for key, value in declared.items() if present.get(key) != value}
        if missing and not present:
            operations.append({"op": "add", "path": pointer("metadata", field), "value": missing})
        elif missing:
            operations += [
                {"op": "add", "path": pointer("metadata", field, key), "value": value}
                for key, value in missing.items()
            ]
    return operations


class FolderSync:
    """Brings the store in line with one folder. `say` gets one line per event.

    The number of brokers that a Cluster's manifest has is applied when it changes; at the first look, too, unless
    `keep_replicas`: then the command line has another.
    """

    def __init__(
        self, path: Path, store: SqliteStore, say: Callable[[str], None], *, keep_replicas: bool = False
    ) -> None:
        self._path = path
        self._store = store
        self._say = say
        self._keep_replicas = keep_replicas
        self._signature: Signature | None = None
        self._known: Known = {}
        self._look_s = 0.0
        # What was applied from here, to see changes.
        self._applied: dict[Key, Document] = {}
        self._missing: dict[Key, int] = {}
        self._said: set[str] = set()

    async def follow(self) -> None:
        """Look again every second until cancelled."""
        while True:
            await asyncio.sleep(max(POLL_INTERVAL_S, REST_FACTOR * self._look_s))
            try:
                await self.sync()
            except StoreError as error:
                self._say_once(f"the cluster store is away: {error}")
                self._signature = None  # whatever was missed is applied later

    async def sync(self) -> list[str]:
        """Look once. Returns the names of the Topics that are in the store and declared in the folder."""
        begun = time.monotonic()
        signature = await asyncio.to_thread(_signature_of, self._path)
        self._look_s = time.monotonic() - begun
        if signature is None:
            self._say_once(f"{self._path} is away; nothing is changed until it is back")
            return []
        if signature == self._signature and not self._missing:
            return []
        # In a thread, for the controller must not wait for thousands of files.
        try:
            content = await asyncio.to_thread(load_path, self._path, self._known)
        except FileNotFoundError:
            return []  # it went away just now
        if self._signature is None:
            for line in content.skipped():
                self._say(line)
        if signature != self._signature:
            self._said.clear()
        for problem in content.problems:
            self._say_once(f"refused: {problem}")
        for file in sorted(content.unclear & {document.file for document in self._applied.values()}):
            self._say_once(f"{file} holds no manifest now; what it declared stays until the file is gone")
        present = await self._apply(content)
        await self._prune(content)
        if self._signature is None:
            await self._report_leftovers({document.key for document in content.documents})
        self._signature = signature
        return present

    async def _apply(self, content: FolderContent) -> list[str]:
        due = {
            document.key: document
            for document in content.documents
            if (before := self._applied.get(document.key)) is None or before.object != document.object
        }
        async for marked, change in _each(self._store, [*map(self._marked, due.values())], apply_document):
            kind, name = key = marked.key
            if isinstance(change, StoreError):
                raise change
            if isinstance(change, ManifestError):
                self._say_once(f"refused: {change}")
                continue
            self._applied[key] = due.pop(key)
            if change.outcome is not Applied.UNCHANGED:
                self._say(f"{kind.lower()}/{name} {change.outcome}")
        present = {document.key: document for document in content.documents if document.key not in due}
        self._applied |= present
        return [name for kind, name in present if kind == TOPIC]

    def _marked(self, document: Document) -> Document:
        """Return a document as it is to be applied."""
        marked = _with_source(document)
        if document.key[0] == CLUSTER and not self._wants_other_number(
            self._applied.get(document.key), document
        ):
            return replace(marked, given=marked.given - {_REPLICAS})
        return marked

    def _wants_other_number(self, before: Document | None, document: Document) -> bool:
        if before is None:
            return not self._keep_replicas
        was, now = ((_REPLICAS in one.given, one.object["spec"][_REPLICAS]) for one in (before, document))
        return was != now

    async def _prune(self, content: FolderContent) -> None:
        declared = {document.key for document in content.documents}
        self._missing = {
            key: self._missing.get(key, 0) + 1
            for key, document in self._applied.items()
            if key not in declared and not content.bad_files and document.file not in content.unclear
        }
        for key, looks in list(self._missing.items()):
            if looks < LOOKS_BEFORE_PRUNING:
                continue
            del self._missing[key]
            del self._applied[key]
            kind, name = key
            if kind == CLUSTER:
                self._say(
                    f"{kind.lower()}/{name} is no longer in {self._path}; the running cluster stays as it is"
                )
            elif await _delete(self._store, kind, name):
                self._say(f"{kind.lower()}/{name} deleted: its manifest is gone")

    async def _report_leftovers(self, declared: set[Key]) -> None:
        objects, _ = await self._store.list(TOPIC)
        for obj in objects:
            metadata = obj["metadata"]
            if (
                ANNOTATION_SOURCE in (metadata.get("annotations") or {})
                and (TOPIC, metadata["name"]) not in declared
            ):
                self._say(
                    f"topic/{metadata['name']} came from {metadata['annotations'][ANNOTATION_SOURCE]}, which is gone; it "
                    "stays (delete it with Kafka's tools, or restore the file and remove it while this runs)"
                )

    def _say_once(self, text: str) -> None:
        if text not in self._said:
            self._said.add(text)
            self._say(text)


def _with_source(document: Document) -> Document:
    """Return the document with a note of where it came from, by which a later start knows it."""
    metadata = document.object["metadata"]
    annotations = {**(metadata.get("annotations") or {}), ANNOTATION_SOURCE: document.file}
    return replace(document, object={**document.object, "metadata": {**metadata, "annotations": annotations}})


async def _delete(store: SqliteStore, kind: str, name: str) -> bool:
    try:
        obj = await store.get(kind, name)
        await store.delete_if(kind, name, uid=obj["metadata"]["uid"])
    except (NotFound, Conflict):
        return False  # somebody else deleted it, or made another one under that name, which is theirs
    return True


def _signature_of(path: Path) -> Signature | None:
    """Return what tells whether anything changed, or None when the folder is away."""
    if not path.is_dir():
        return None
    found = []
    try:
        files = manifest_files(path)
    except ManifestError as error:
        return ((str(error), 0, 0, 0),)  # `load_path` says the same
    except FileNotFoundError:
        return None
    for file in files:
        try:
            stat = file.stat()
        except OSError:
            continue
        found.append((str(file), stat.st_mtime_ns, stat.st_size, stat.st_ino))
    return tuple(found)
