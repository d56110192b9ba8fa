"""The files of a checkout, each read and parsed at most once, and the type of a lint finding."""

import ast
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

PACKAGES = {
    "library": "strandline",
    "cli": "strandline_cli",
    "workers": "strandline_workers",
    "backup": "strandline_backup",
    "client": "strandline_client",
    "operator": "strandline_operator",
    "broker": "strandline_broker",
    "protocol": "strandline_protocol",
    "cluster": "strandline_cluster",
    "tiered": "strandline_tiered",
}
_OTHER_PYTHON_FOLDERS = ("tests", "benchmarks", "docs", "examples", "e2e")
_PAGE_PATTERNS = ("*.md", "docs/**/*.md", "tests/**/*.md", "manifests/**/*.md", "examples/**/*.md")
_OTHER_TEXT_PATTERNS = (
    *(f"{folder}/**/*.yaml" for folder in ("charts", "crds", "examples", "manifests")),
    "charts/**/*.txt",
    "charts/**/*.json",
    "broker/**/*.js",
    "e2e/kind/*.py",
)


@dataclass(frozen=True, order=True)
class Finding:
    """A broken rule. `path` is relative to the root of the checkout."""

    path: str
    line: int
    message: str

    def __str__(self) -> str:
        return f"{self.path}:{self.line}: {self.message}"


class File:
    """A text file of the checkout."""

    def __init__(self, root: Path, location: Path) -> None:
        self.location = location
        self.path = location.relative_to(root).as_posix()

    @cached_property
    def text(self) -> str:
        return self.location.read_text(encoding="utf-8")

    @cached_property
    def statements(self) -> list[ast.stmt]:
        """All statements of a Python file, including nested ones."""
        return list(_statements(ast.parse(self.text, self.path)))

    @cached_property
    def imports(self) -> list[tuple[int, str]]:
        """The line and the dotted name of each import. `from a import b` gives `a.b`."""
        found: list[tuple[int, str]] = []
        for node in self.statements:
            if isinstance(node, ast.Import):
                found += [(node.lineno, alias.name) for alias in node.names]
            elif isinstance(node, ast.ImportFrom):
                prefix = f"{node.module}." if node.module else ""
                found += [(node.lineno, prefix + alias.name) for alias in node.names]
        return found

    def line_at(self, position: int) -> int:
        """Return the number of the line that holds a character of `text`."""
        return self.text.count("\n", 0, position) + 1


class Repository:
    """The files that the rules check."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.sources = self._find(*(f"{folder}/**/*.py" for folder in PACKAGES))
        self.python_files = self.sources + self._find(*(f"{name}/**/*.py" for name in _OTHER_PYTHON_FOLDERS))
        self.pages = self._find(*_PAGE_PATTERNS)
        self.other_texts = self._find(*_OTHER_TEXT_PATTERNS)

    def _find(self, *patterns: str) -> list[File]:
        locations = sorted(location for pattern in patterns for location in self.root.glob(pattern))
        return [File(self.root, location) for location in locations if "node_modules" not in location.parts]


def _statements(parent: ast.AST) -> Iterator[ast.stmt]:
    """Walk like `ast.walk`, but skip expressions, which are most of the nodes."""
    for field in ("body", "orelse", "finalbody", "handlers", "cases"):
        for node in getattr(parent, field, ()):
            if isinstance(node, ast.stmt):
                yield node
            yield from _statements(node)
