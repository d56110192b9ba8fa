"""Rules for the layout and style of the source that ruff and import-linter cannot express."""

import ast
import graphlib
import re
from collections.abc import Iterator

from tests.lint.repository import PACKAGES, Finding, Repository

from strandline_broker.compiled.build import HOT_MODULES

# Words that mark unfinished work, and terms that this field has replaced.
_BANNED_WORDS = re.compile(r"\b(TODO|FIXME|XXX|HACK|NotImplementedError|master|slave|whitelist|blacklist)\b")
# An argument of `ip link set`, and the error with which Python reports that its C library lacks a feature.
_ALLOWED_PHRASES = ('"master", "bridge', "except NotImplementedError", 'NotImplementedError("posix_spawn')
# Named tuples have public methods with an underscore. librdkafka's error codes, such as `_TIMED_OUT`, are in upper case.
_PRIVATE_MEMBER = re.compile(
    r"(?<!\bself)(?<!\bcls)(?<!\bos)(?<!super\(\))\._(?!(?:replace|asdict|fields|make)\b)[a-z]\w*"
)
# Brokers verify each other without a user's CA, and tiered storage imports no other package.
_FILES_THAT_BUILD_TLS_CLIENTS = (
    "strandline_cluster/network/tls.py",
    "authentication/peer_tls.py",
    "strandline_tiered/stores/s3_client.py",
)
_SENT_API = re.compile(r"\.send\w*\(\s*(?:\w+,\s*)?(ApiKey\.\w+)")
_LIBRDKAFKA_ADMIN_CALL = re.compile(
    r"\brequest_timeout=|\badmin(?:\(\))?\.(?:list|describe|create|delete|alter|incremental|elect)_\w+\("
)
_TOOL_FOLDERS = ("cli/", "workers/", "backup/", "client/")
_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
_FILES_THAT_LIST_BANNED_WORDS = ("tests/lint/source_rules.py", "tests/unit/repository/test_lint.py")


def loose_modules(repository: Repository) -> Iterator[Finding]:
    """Each source folder is on `sys.path`, so a module beside its package could shadow another module."""
    for folder, package in PACKAGES.items():
        for entry in (repository.root / folder).glob("*"):
            if entry.name not in (package, "__pycache__"):
                yield Finding(f"{folder}/{entry.name}", 1, f"{folder}/ may hold only {package}")


def banned_words(repository: Repository) -> Iterator[Finding]:
    for file in repository.python_files:
        if file.path in _FILES_THAT_LIST_BANNED_WORDS:
            continue
        for match in _BANNED_WORDS.finditer(file.text):
            line = file.line_at(match.start())
            if not any(phrase in file.text.split("\n")[line - 1] for phrase in _ALLOWED_PHRASES):
                yield Finding(file.path, line, f"banned word {match[0]}: finish the work or use another term")


def redefined_terms(repository: Repository) -> Iterator[Finding]:
    """Italics mark a definition, and the terms that many modules share are defined only in the design."""
    design = (repository.root / "docs/design.md").read_text(encoding="utf-8")
    table = design.split("| page | terms |\n")[1].partition("\n\n")[0]
    terms = ", ".join(re.findall(r"\| ([a-z, -]+) \|$", table, re.MULTILINE)).split(", ")
    any_term = "|".join(terms).replace(" ", r"\s+")
    definition = re.compile(rf"\*({any_term})(e?s)?\*(?!\*)", re.IGNORECASE)
    for file in repository.sources:
        for match in definition.finditer(file.text):
            message = f"the design defines {match[1]!r}: remove this definition, or choose another word"
            yield Finding(file.path, file.line_at(match.start()), message)


def private_members(repository: Repository) -> Iterator[Finding]:
    """The tools use no private member of a library, because such members may change in any release."""
    for file in repository.sources:
        if file.path.startswith(_TOOL_FOLDERS):
            for match in _PRIVATE_MEMBER.finditer(file.text):
                yield Finding(file.path, file.line_at(match.start()), f"{match[0]} is private")


def tls_contexts(repository: Repository) -> Iterator[Finding]:
    """Python's defaults for verifying a server differ between its versions, so one module builds the clients' contexts."""
    for file in repository.sources:
        if not file.path.endswith(_FILES_THAT_BUILD_TLS_CLIENTS):
            for match in re.finditer(r"create_default_context|PROTOCOL_TLS_CLIENT", file.text):
                yield Finding(
                    file.path,
                    file.line_at(match.start()),
                    "use strandline_cluster.network.tls.client_context",
                )


def repeated_requests(repository: Repository) -> Iterator[Finding]:
    """One module of the tools builds each Kafka request, so that a fix reaches every feature."""
    senders: dict[str, str] = {}
    for file in repository.sources:
        if file.path.startswith(_TOOL_FOLDERS):
            for match in _SENT_API.finditer(file.text):
                sender = senders.setdefault(match[1], file.path)
                if sender != file.path:
                    message = f"{sender} also sends {match[1]}; share one function in kafka/requests"
                    yield Finding(file.path, file.line_at(match.start()), message)


def admin_calls_in_commands(repository: Repository) -> Iterator[Finding]:
    for file in repository.sources:
        if file.path.startswith("cli/strandline_cli/commands/"):
            for match in _LIBRDKAFKA_ADMIN_CALL.finditer(file.text):
                yield Finding(
                    file.path, file.line_at(match.start()), "move this call of librdkafka to client/"
                )


def shared_exception_names(repository: Repository) -> Iterator[Finding]:
    """mypyc gives the name in `except ... as` the type of its first clause, so another type can raise TypeError."""
    hot_paths = {f"{module.replace('.', '/')}.py" for module in HOT_MODULES}
    for file in repository.sources:
        if file.path.partition("/")[2] not in hot_paths:
            continue
        for function in file.statements:
            if isinstance(function, _FUNCTIONS):
                yield from _retyped_exception_names(file.path, function)


def _retyped_exception_names(path: str, function: ast.AST) -> Iterator[Finding]:
    first_types: dict[str, str] = {}
    for clause in _except_clauses(function):
        if clause.name is None or clause.type is None:
            continue
        caught_type = ast.unparse(clause.type)
        first_type = first_types.setdefault(clause.name, caught_type)
        if caught_type != first_type:
            yield Finding(
                path, clause.lineno, f"mypyc types `{clause.name}` as {first_type}; use another name"
            )


def _except_clauses(parent: ast.AST) -> Iterator[ast.ExceptHandler]:
    """Yield the clauses in the order of the source, without those of nested functions."""
    for node in ast.iter_child_nodes(parent):
        if isinstance(node, ast.ExceptHandler):
            yield node
        if not isinstance(node, _FUNCTIONS):
            yield from _except_clauses(node)


def unused_modules(repository: Repository) -> Iterator[Finding]:
    """Some modules are loaded by name, so any mention in another Python file counts as a use.

    The module of a handler is loaded by the name of its API key, which is in upper case.
    """
    imported = {part for file in repository.sources for _, name in file.imports for part in name.split(".")}
    for file in repository.sources:
        name = file.location.stem
        if name in imported or name in ("__init__", "__main__"):
            continue
        mention = re.compile(rf"\b({name}|ApiKey\.{name.upper()})\b")
        if not any(mention.search(other.text) for other in repository.python_files if other is not file):
            yield Finding(file.path, 1, "no other file uses this module; delete it")


def import_cycles(repository: Repository) -> Iterator[Finding]:
    """Imports inside functions and imports for type checking count too."""
    paths = {
        file.path.partition("/")[2].removesuffix(".py").removesuffix("/__init__").replace("/", "."): file.path
        for file in repository.sources
    }
    graph = {}
    for file in repository.sources:
        modules = (name if name in paths else name.rpartition(".")[0] for _, name in file.imports)
        graph[file.path] = sorted({paths[module] for module in modules if module in paths} - {file.path})
    try:
        graphlib.TopologicalSorter(graph).prepare()
    except graphlib.CycleError as error:
        cycle = error.args[1][::-1]
        yield Finding(cycle[0], 1, f"import cycle: {' -> '.join(cycle)}")
