"""Reads Strandline manifests from files and directories, and reports every mistake with its file and line.

`strandline apply` and `strandline dev` use this module, so that a manifest gets the same checks and defaults without
Kubernetes as it would get from the API server. The work has three layers:

1. `load_path` finds the YAML and JSON files under a path, and merges their contents.
2. `load_text` splits one file into manifests, and adds line numbers to their problems.
3. `validate` checks one manifest against its CustomResourceDefinition, and fills in the defaults.

Invalid content does not stop the loading. The result is a `FolderContent` with the valid documents and all problems, so the
user can correct everything at once.

A file that the user names must be a manifest. A directory, however, may also hold unrelated files, such as Helm values or
data. Those are skipped with a message. Objects of other API groups, such as a Deployment, are skipped in both cases.
"""

import difflib
import functools
import os
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final, NamedTuple

from strandline_cluster.model import API_VERSION, GROUP, NAMESPACE, is_object_name
from strandline_cluster.reports.wording import did_you_mean
from strandline_cluster.settings.rack_subnets import parse_rack_subnets
from strandline_cluster.validation.config_rules import config_problems
from strandline_cluster.validation.schema import (
    USER_KINDS,
    ManifestError,
    Problem,
    apply_defaults,
    definitions,
    duplicate_items,
    rule_problems,
    schema_problems,
    unknown_fields,
    visible,
)
from strandline_cluster.validation.yaml_text import ManifestLimits, TextError, decode, load_documents

MANIFEST_SUFFIXES: Final = (".yaml", ".yml", ".json")
MAX_FILE_BYTES: Final = 32 * 2**20
MAX_FILES: Final = 50_000
MAX_ENTRIES: Final = 500_000
"""Maximum number of directory entries to visit, in case the user named the wrong directory."""
_LIMITS: Final = ManifestLimits(objects=2 * MAX_FILES, nodes_per_object=100_000)
"""A file may have as many manifests as a directory, and each may be in a List of its own or follow an empty document."""
_LARGE_FILE_BYTES: Final = 2**20
"""Larger files in a directory are parsed only if they mention the API group, because they may be data files."""
_MISSPELLED_GROUP_SIMILARITY: Final = 0.8
"""An API group that is at least this similar to Strandline's, on a scale from 0 to 1, counts as a typing error.

Its manifest is then rejected instead of being skipped.
"""
_MAX_PATH_CHARACTERS: Final = 1024
"""The longest key whose line is looked up. YAML allows no longer one without a special syntax."""
_QUOTE_ADVICE: Final = 'put it in quotes: "'
"""The words with which a problem's message introduces a quoted value. `_with_typed_value` looks for them."""

_METADATA_FIELDS = (
    "name", "generateName", "namespace", "labels", "annotations", "finalizers", "ownerReferences", "uid",
    "resourceVersion", "generation", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds",
    "managedFields", "selfLink",
)  # fmt: skip
_KINDS_IN_WORDS: Final = f"{', '.join(USER_KINDS[:-1])} or {USER_KINDS[-1]}"
# Strimzi's kinds, with the kind that replaces each.
_STRIMZI_KINDS: Final = {"Kafka": "Cluster", "KafkaTopic": "Topic", "KafkaUser": "User"}
# Kafka's rule for topic names.
_KAFKA_NAME = re.compile(r"[A-Za-z0-9._-]{1,249}")


class Signature(NamedTuple):
    """The attributes of a file that show whether it has changed."""

    modified_ns: int
    size_bytes: int
    inode: int


class _Location(NamedTuple):
    """Where a manifest is in its file."""

    document: int
    """The index of the YAML document."""
    path: str = ""
    """The path inside that document, such as `items[2]` in a List. It is empty if the manifest is the whole document."""


class ManifestKey(NamedTuple):
    """Identifies the object that a manifest declares. `namespace` is empty for an object in its Cluster's namespace."""

    kind: str
    name: str
    namespace: str = ""

    @property
    def path(self) -> str:
        """The name for messages, after `<namespace>/` if there is a namespace."""
        return f"{self.namespace}/{self.name}" if self.namespace else self.name

    def __str__(self) -> str:
        return f"{self.kind} {self.path}"


@dataclass(frozen=True, slots=True)
class Document:
    """A valid manifest with defaults applied, and its source file."""

    file: str
    object: dict[str, Any]
    given: frozenset[str] = frozenset()
    """The fields of the spec that the manifest sets itself.

    `object` no longer shows this, because it has the defaults too. Callers need it to leave a stored value alone that the
    user did not mention.
    """

    @property
    def key(self) -> ManifestKey:
        """The object that the manifest declares."""
        metadata = self.object["metadata"]
        namespace = metadata.get("namespace")
        cluster_ref = self.object["spec"].get("clusterRef") or {}
        cluster_namespace = cluster_ref.get("namespace", namespace)
        is_foreign = namespace and cluster_namespace != namespace
        return ManifestKey(self.object["kind"], metadata["name"], namespace if is_foreign else "")


@dataclass(slots=True)
class FolderContent:
    """The result of loading files: valid documents, problems, and a message for each skipped item."""

    documents: list[Document] = field(default_factory=list)
    problems: list[Problem] = field(default_factory=list)
    foreign: list[str] = field(default_factory=list)
    """A message for each file or document that was skipped, because it is not a Strandline object."""
    unclear: set[str] = field(default_factory=set)
    """Files in which no Kubernetes object was found.

    An editor may be in the middle of writing such a file, so a caller must not conclude that the objects which the file
    used to declare were removed.
    """
    namespaces: dict[str, dict[str, str]] = field(default_factory=dict)
    """The labels of Namespace manifests, by name."""
    _declared: dict[ManifestKey, Document] = field(default_factory=dict)
    """The first document that `add` has seen for each object, to detect a second declaration."""

    @property
    def bad_files(self) -> set[str]:
        """Files with a problem, whose contents are therefore not fully known."""
        return {problem.file for problem in self.problems}

    def add(self, other: FolderContent, *, allow_identical: bool = False) -> None:
        """Merge the content of another file or directory.

        A second declaration of an object is a problem. With `allow_identical`, identical declarations are allowed.
        """
        for document in other.documents:
            first = self._declared.setdefault(document.key, document)
            if first is document:
                self.documents.append(document)
            elif not allow_identical or first.object != document.object:
                message = f"is declared in {first.file} too; keep one of them"
                self.problems.append(Problem(message, object_name=str(document.key), file=document.file))
        self.problems += other.problems
        self.foreign += other.foreign
        self.namespaces |= other.namespaces
        self.unclear |= other.unclear

    def skipped(self, limit: int = 20) -> Iterator[str]:
        """Yield a message for each of the first `limit` skipped items, and then the number of the others."""
        for line in self.foreign[:limit]:
            yield visible(f"skipped {line}")
        if len(self.foreign) > limit:
            yield f"skipped {len(self.foreign) - limit} more that are not strandline.io objects"


def validate(manifest: Any, old: Mapping[str, Any] | None = None) -> dict[str, Any]:
    """Return a user's manifest with defaults applied. Raises ManifestError with every problem found.

    `old` is the stored object that the manifest would replace. If it is given, the rules about changes are checked too, for
    example that the number of partitions does not fall. Neither argument is changed. `status` is dropped, as the API server
    does for kinds with a status subresource.

    The checks run in three stages, and each stage relies on the one before. The kind selects the schema, and the rules
    about values assume the types that the schema requires. A stage with problems therefore ends the validation.
    """
    name = _object_name(manifest)
    problems = list(_envelope_problems(manifest))
    if problems:
        raise ManifestError([problem.of(name) for problem in problems])
    kind = manifest["kind"]
    schema = definitions()[kind].schema
    problems += unknown_fields(manifest, schema)
    result: dict[str, Any] = apply_defaults(dict(manifest), schema)
    result.pop("status", None)
    spec = result.get("spec")
    if kind == "Topic" and isinstance(spec, dict) and spec.get("replicas") is None:
        # `apply_defaults` treats an empty field (`replicas:`) as unset only if the field has a default. A Topic's
        # `replicas` has none, so its null is removed here, or the schema would reject it.
        result["spec"] = {key: value for key, value in spec.items() if key != "replicas"}
    problems += schema_problems(kind, result)
    problems += duplicate_items(result, schema)
    if not problems:
        problems = _value_problems(kind, result, old)
    if problems:
        # Several missing fields of one mapping yield the same problem, so duplicates are removed.
        raise ManifestError([problem.of(name) for problem in dict.fromkeys(problems)])
    return result


def _value_problems(kind: str, manifest: dict[str, Any], old: Mapping[str, Any] | None) -> list[Problem]:
    """Return the problems in the settings and the broken CEL rules. `manifest` must match the schema."""
    schema = definitions()[kind].schema
    if old is None:
        problems = list(config_problems(kind, manifest["spec"], None))
        broken_rules = rule_problems(manifest, schema)
    else:
        problems = list(config_problems(kind, manifest["spec"], old["spec"]))
        broken_rules = rule_problems(manifest, schema, apply_defaults(dict(old), schema))
    problems += _subnet_problems(manifest["spec"])
    # The rules check these settings too, but their messages have less detail.
    reported_fields = {problem.field for problem in problems}
    return problems + [problem for problem in broken_rules if problem.field not in reported_fields]


def _subnet_problems(spec: Mapping[str, Any]) -> list[Problem]:
    """Return the mistake in the broker setting `rack_subnets`, if there is one."""
    for name, value in (spec.get("brokerConfig") or {}).items():
        if re.fullmatch("rack[._-]subnets", name, re.IGNORECASE):
            try:
                parse_rack_subnets(str(value))
            except ValueError as error:
                return [Problem(f"{name}: {error}", "spec.brokerConfig")]
    return []


def _object_name(manifest: Any) -> str:
    """Return a name for messages, such as `Topic orders`. The manifest has not been checked yet, and may be anything."""
    if not isinstance(manifest, dict):
        return ""
    metadata = manifest.get("metadata")
    name = metadata.get("name") if isinstance(metadata, dict) else None
    return f"{manifest.get('kind', 'object')} {name or '(unnamed)'}"


def _envelope_problems(manifest: Any) -> Iterator[Problem]:
    """Yield the problems in `apiVersion`, `kind` and `metadata`."""
    if not isinstance(manifest, dict) or not manifest.keys() & {"apiVersion", "kind"}:
        yield Problem("is not a Kubernetes object; it needs apiVersion, kind, metadata and spec")
        return
    if manifest.get("apiVersion") is None:
        yield Problem(f"missing; add apiVersion: {API_VERSION}", "apiVersion")
    elif manifest["apiVersion"] != API_VERSION:
        yield Problem(f'"{manifest["apiVersion"]}" is not served; use {API_VERSION}', "apiVersion")
    kind = str(manifest.get("kind"))
    if manifest.get("kind") is None:
        yield Problem(f"missing; add kind: {_KINDS_IN_WORDS}", "kind")
    elif kind in _STRIMZI_KINDS:
        yield Problem(f'"{kind}" is unknown{_conversion_hint(kind)}', "kind")
    elif kind not in definitions():
        yield Problem(f'"{kind}" is unknown{did_you_mean(kind, USER_KINDS)}; use {_KINDS_IN_WORDS}', "kind")
    elif kind not in USER_KINDS:
        yield Problem(f"{kind} is internal to the operator; declare a {_KINDS_IN_WORDS} instead", "kind")
    yield from _metadata_problems(manifest.get("metadata"), kind)


def _conversion_hint(kind: object) -> str:
    """Return advice for one of Strimzi's kinds, or an empty string."""
    replacement = _STRIMZI_KINDS.get(str(kind))
    return f"; convert Strimzi's {kind} to a {replacement} (docs/guides/strimzi.md)" if replacement else ""


def _metadata_problems(metadata: Any, kind: str) -> Iterator[Problem]:
    """Yield an invalid name, unknown fields, and labels or annotations that are not strings."""
    if not isinstance(metadata, dict):
        yield Problem("missing; add metadata.name", "metadata")
        return
    name = metadata.get("name")
    if name is None or name == "":
        yield Problem("missing; give the object a name", "metadata.name")
    elif not isinstance(name, str):
        yield Problem(f"is not text but {_as_yaml(name)}; put it in quotes", "metadata.name")
    elif not is_object_name(name):
        hint = ""
        if kind == "Topic" and _KAFKA_NAME.fullmatch(name):
            allowed = re.sub(r"[^a-z0-9]+", "-", name.lower()).strip("-") or "my-topic"
            hint = f'; for a topic of this name use "{allowed}" here and topicName: {name} in spec'
        yield Problem(
            f'"{name}" is not a Kubernetes name: lower-case letters, digits, "-" and ".", beginning and ending with a '
            f"letter or digit{hint}",
            "metadata.name",
        )
    for key in metadata:
        if key not in _METADATA_FIELDS:
            yield Problem(f"unknown field{did_you_mean(str(key), _METADATA_FIELDS)}", f"metadata.{key}")
    for mapping in ("labels", "annotations"):
        values = metadata.get(mapping) or {}
        if not isinstance(values, dict):
            yield Problem("must be a mapping of strings", f"metadata.{mapping}")
            continue
        for key, value in values.items():
            if not isinstance(value, str):
                yield Problem(
                    f'must be a string; put it in quotes: "{_as_text(value)}"', f"metadata.{mapping}[{key}]"
                )


def _as_text(value: Any) -> str:
    """Return an unquoted value in the spelling of YAML."""
    if value is None:
        return ""
    return str(value).lower() if isinstance(value, bool) else str(value)


def _as_yaml(value: Any) -> str:
    """Describe how YAML interpreted an unquoted value."""
    if isinstance(value, bool):
        return f"{str(value).lower()} (as yes, no, on and off are, too)"
    return f"the number {value}" if isinstance(value, int | float) else "a list or a mapping"


def load_text(data: str | bytes, file: str, *, in_folder: bool = False) -> FolderContent:
    """Parse and validate every document of a YAML or JSON text. Invalid content is returned as problems.

    `in_folder` means that the file was found in a directory, so it need not be a manifest.
    """
    content = FolderContent()
    raw = data.encode() if isinstance(data, str) else data
    # A file that names the API group was meant to be a manifest, so it is never skipped for being large or unparsable.
    # UTF-16 puts a NUL byte next to each ASCII character, so the search ignores those bytes.
    mentions_group = GROUP.encode() in raw.replace(b"\0", b"")
    if in_folder and not mentions_group and len(raw) > _LARGE_FILE_BYTES:
        content.foreign.append(f"{file}: too large for a manifest, and does not name {GROUP}")
        return content
    if len(raw) > MAX_FILE_BYTES:
        content.problems.append(Problem(f"is larger than {MAX_FILE_BYTES >> 20} MiB; split it", file=file))
        return content
    try:
        text = decode(raw)
        documents = load_documents(text, limits=_LIMITS)
    except TextError as error:
        if in_folder and not mentions_group:
            content.foreign.append(f"{file}: not a manifest ({error})")
            content.unclear.add(file)
        else:
            content.problems.append(Problem(str(error), file=file))
        return content
    line_finder = _LineFinder(text)
    for number, manifest in enumerate(documents):
        if _is_list(manifest):
            for index, item in enumerate(manifest["items"]):
                location = _Location(number, f"items[{index}]")
                _add_manifest(item, file, content, line_finder, location, in_folder=in_folder)
        elif manifest is not None:
            _add_manifest(manifest, file, content, line_finder, _Location(number), in_folder=in_folder)
    if not (content.documents or content.problems or content.foreign or content.namespaces):
        content.unclear.add(file)
    return content


def _is_list(document: Any) -> bool:
    """Return whether a document is a Kubernetes List of manifests."""
    if not isinstance(document, dict):
        return False
    return document.get("kind") == "List" and isinstance(document.get("items"), list)


def _add_manifest(
    manifest: Any,
    file: str,
    content: FolderContent,
    line_finder: _LineFinder,
    location: _Location,
    *,
    in_folder: bool,
) -> None:
    """Add a manifest to `content`: as a document, as the labels of a Namespace, as a skipped item, or as its problems."""
    version = str(manifest.get("apiVersion") or "") if isinstance(manifest, dict) else ""
    kind = manifest.get("kind") if isinstance(manifest, dict) else None
    if not version and in_folder and kind not in USER_KINDS:
        content.foreign.append(f"{file}: not a Kubernetes object")
        content.unclear.add(file)
        return
    is_namespace = version == "v1" and kind == NAMESPACE
    if is_namespace and not any(_metadata_problems(manifest.get("metadata"), NAMESPACE)):
        labels = manifest["metadata"].get("labels") or {}
        content.namespaces[manifest["metadata"]["name"]] = labels
        if labels:
            return  # The labels select tenants. A Namespace without labels is reported as skipped below.
    if version and not _is_our_group(version, kind):
        hint = _conversion_hint(kind) if version.startswith("kafka.strimzi.io/") else ""
        content.foreign.append(f"{file}: {kind} ({version}) is not a {GROUP} object{hint}")
        return
    try:
        valid = validate(manifest)
        given = frozenset(key for key, value in (manifest.get("spec") or {}).items() if value is not None)
        content.documents.append(Document(file, valid, given))
    except ManifestError as error:
        for problem in error.problems:
            line, typed = line_finder.find(location.document, f"{location.path}.{problem.field}")
            message = _with_typed_value(problem.message, typed)
            content.problems.append(replace(problem, message=message, file=file, line=line))


def _with_typed_value(message: str, typed: str | None) -> str:
    """Correct the advice to quote a value, so that it shows the text that the user typed, if that text is known.

    Validation sees only parsed values, and YAML has turned `no` into false and `010` into 8. The right advice is to write
    `"010"`, not `"8"`. A message without such advice is returned unchanged.
    """
    start, advice, _ = message.partition(_QUOTE_ADVICE)
    if advice and typed is not None:
        return f'{start}{advice}{typed}"'
    return message


def _is_our_group(version: str, kind: object) -> bool:
    """Return whether an apiVersion has Strandline's group or, for a Strandline kind, a misspelled or missing group."""
    group, slash, _ = version.lower().partition("/")
    if group == GROUP:
        return True
    if kind not in USER_KINDS:
        return False
    return not slash or difflib.SequenceMatcher(None, group, GROUP).ratio() >= _MISSPELLED_GROUP_SIMILARITY


class _LineFinder:
    """Finds the line numbers of fields for error messages.

    Parsed manifests carry no positions, so this class parses the text a second time into YAML nodes, which do. It does so
    only on first use, because a valid file needs no line numbers.
    """

    def __init__(self, text: str) -> None:
        self._text = text
        self._documents: list[Any] | None = None
        self._children_of = functools.cache(_children)

    def find(self, document: int, path: str) -> tuple[int, str | None]:
        """Return the line of a field such as `spec.config[retention.ms]`, and its text if it is a scalar.

        The line of a missing field is that of its closest ancestor, or 0 if it is unknown.
        """
        import yaml

        if self._documents is None:
            try:
                self._documents = list(yaml.compose_all(self._text, yaml.CSafeLoader))
            except yaml.YAMLError:  # Some valid JSON is not valid YAML.
                self._documents = []
        if document >= len(self._documents):
            return 0, None
        node = self._documents[document]
        line: int = node.start_mark.line + 1
        remaining = path.removeprefix(".")
        while remaining:
            children = self._children_of(node)
            step = next((step for step in _first_steps(remaining) if step.name in children), None)
            if step is None:
                return line, None  # The field is missing, so the line is that of its ancestor.
            line, node = children[step.name]
            remaining = step.rest
        return line, node.value if isinstance(node, yaml.ScalarNode) else None


class _Child(NamedTuple):
    """A field of a YAML mapping, or an item of a YAML list."""

    line: int
    node: Any


def _children(node: Any) -> dict[str, _Child]:
    """Return the fields of a mapping by their names, or the items of a list by their indexes."""
    import yaml

    if isinstance(node, yaml.MappingNode):
        return {
            key.value: _Child(key.start_mark.line + 1, value)
            for key, value in node.value
            if isinstance(key.value, str)
        }
    if isinstance(node, yaml.SequenceNode):
        return {str(index): _Child(item.start_mark.line + 1, item) for index, item in enumerate(node.value)}
    return {}


class _Step(NamedTuple):
    """The first field of a path, and the path after it."""

    name: str
    rest: str


def _first_steps(path: str) -> Iterator[_Step]:
    """Yield each way to split `name` or `[name]` from the start of a path. A name may contain dots and brackets."""
    for boundary in re.finditer(r"(?<=.)(?:[.\[]|\Z)", path[:_MAX_PATH_CHARACTERS]):
        first = path[: boundary.start()]
        name = first[1:-1] if first.startswith("[") and first.endswith("]") else first
        yield _Step(name, path[boundary.start() :].removeprefix("."))


class _CachedFile(NamedTuple):
    """The content of a file, which is valid while the file has this signature."""

    signature: Signature
    content: FolderContent


FileCache = dict[Path, _CachedFile]


def load_path(path: Path, known: FileCache | None = None) -> FolderContent:
    """Load a manifest file, or all manifests under a directory in path order. Raises FileNotFoundError.

    Hidden files are skipped. If two documents declare the same object, the problem is reported for the later one.

    A caller that polls a directory passes the same dictionary as `known` each time, so that only changed files are read
    again. This function updates that dictionary in place, and drops the entries of files that are gone.
    """
    content = FolderContent()
    try:
        files = manifest_files(path)
    except ManifestError as error:
        content.problems += error.problems
        return content
    in_folder = path.is_dir()
    previous_cache = dict(known or {})
    if known is not None:
        known.clear()
    for file in files:
        name = str(file.relative_to(path)) if in_folder else str(path)
        try:
            status = file.stat()
            signature = Signature(status.st_mtime_ns, status.st_size, status.st_ino)
            cached = previous_cache.get(file)
            if cached is not None and cached.signature == signature:
                file_content = cached.content
            else:
                file_content = _load_file(file, name, in_folder=in_folder)
            if known is not None:
                known[file] = _CachedFile(signature, file_content)
        except OSError as error:
            file_content = FolderContent(problems=[Problem(f"cannot be read: {error.strerror}", file=name)])
        content.add(file_content)
    return content


def _load_file(file: Path, name: str, *, in_folder: bool) -> FolderContent:
    with file.open("rb") as opened:
        # One byte beyond the limit is enough for `load_text` to see that the file is too large.
        data = opened.read(MAX_FILE_BYTES + 1)
    return load_text(data, name, in_folder=in_folder)


def manifest_files(path: Path) -> list[Path]:
    """Return the sorted manifest files at or under `path`. Symlinks are followed, and each target is visited once.

    Raises FileNotFoundError, or ManifestError for a directory that is unreadable or too large.
    """
    if not path.is_dir():
        if path.exists():
            return [path]
        raise FileNotFoundError(f"{path}: no such file or directory")
    # Symlinks can give one file or directory several paths, and can form loops. Files and visited directories are therefore
    # identified by their device and inode.
    files: dict[tuple[int, int], Path] = {}
    waiting = [path]
    links: list[Path] = []  # Visited last, so that a directory is reported under its real name.
    visited: set[tuple[int, int]] = set()
    entries = 0
    while waiting or links:
        folder = waiting.pop() if waiting else links.pop()
        try:
            status = folder.stat()
            if (status.st_dev, status.st_ino) in visited:
                continue
            visited.add((status.st_dev, status.st_ino))
            with os.scandir(folder) as listing:
                for entry in listing:
                    entries += 1
                    if entries > MAX_ENTRIES or len(files) > MAX_FILES:
                        raise ManifestError([_too_many(path)])
                    if entry.name.startswith("."):
                        continue
                    if _is_folder(entry):
                        queue = links if entry.is_symlink() else waiting
                        queue.append(Path(entry))
                    elif Path(entry.name).suffix.lower() in MANIFEST_SUFFIXES:
                        _add_file(files, entry)
        except OSError as error:
            name = str(folder.relative_to(path)) if folder != path else str(path)
            raise ManifestError([Problem(f"cannot be read: {error.strerror}", file=name)]) from None
    return sorted(files.values())


def _is_folder(entry: os.DirEntry[str]) -> bool:
    try:
        return entry.is_dir()
    except OSError:
        return False  # A symlink loop.


def _add_file(files: dict[tuple[int, int], Path], entry: os.DirEntry[str]) -> None:
    """Add a file unless it is already listed under another name. A dangling symlink is kept, so that it is reported."""
    try:
        status = entry.stat()
    except OSError:
        identity = -1, entry.inode()  # No device has this number, so the symlink itself is the file.
    else:
        if not entry.is_file():
            return
        identity = status.st_dev, status.st_ino
    listed = files.get(identity)
    # A file's real name replaces a symlink to it.
    if listed is None or (listed.is_symlink() and not entry.is_symlink()):
        files[identity] = Path(entry)


def _too_many(path: Path) -> Problem:
    return Problem(
        f"contains more than {MAX_FILES} manifests or {MAX_ENTRIES} files; check the path, or pass its "
        "subdirectories separately",
        file=str(path),
    )


def combined(contents: Iterable[FolderContent]) -> FolderContent:
    """Merge the contents of files and directories, which may overlap."""
    content = FolderContent()
    for part in contents:
        content.add(part, allow_identical=True)
    return content
