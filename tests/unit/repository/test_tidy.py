"""Style as a test: what a reader would otherwise have to look for by hand."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
import tomllib
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
PACKAGES = {
    "operator": "strandline_operator",
    "broker": "strandline_broker",
    "tiered": "strandline_tiered",
}
SOURCES = sorted(path for folder in PACKAGES for path in (ROOT / folder).rglob("*.py"))
PYTHON_FILES = SOURCES + sorted(
    path
    for folder in ("tests", "benchmarks", "docs", "examples", "e2e")
    for path in (ROOT / folder).rglob("*.py")
)
MAX_FUNCTION_LINES = 70
# Whole words that say that something is not done, or names this field does not use.
BANNED = re.compile(r"\b(TODO|FIXME|XXX|HACK|NotImplementedError|master|slave|whitelist|blacklist)\b")
PAGES = sorted(
    path
    for pattern in ("*.md", "docs/**/*.md", "tests/**/*.md", "manifests/**/*.md", "examples/**/*.md")
    for path in ROOT.glob(pattern)
)
# Arguments of other people's programs, whose words they are: `ip link set PORT master BRIDGE`.
# And how Python says that its C library lacks something.
FOREIGN_WORDS = ('"master", "bridge', "except NotImplementedError", 'NotImplementedError("posix_spawn')


def relative(path: Path) -> str:
    return str(path.relative_to(ROOT))


@pytest.mark.parametrize("folder", PACKAGES)
def test_each_top_level_folder_holds_one_package_and_no_loose_module(folder: str) -> None:
    entries = {entry.name for entry in (ROOT / folder).iterdir() if entry.name != "__pycache__"}
    assert entries == {PACKAGES[folder]}, (
        f"{folder}/ may hold only {PACKAGES[folder]}: a loose module shadows others"
    )


def test_the_standard_operator_module_is_not_shadowed() -> None:
    code = "import operator, strandline_operator; print(operator.itemgetter(0)('ok'), 'strandline' in operator.__file__)"
    result = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True, cwd=ROOT
    )
    assert result.stdout.split() == ["o", "False"]


@pytest.mark.parametrize("path", SOURCES, ids=relative)
def test_modules_stay_readable(path: Path) -> None:
    text = path.read_text(encoding="utf-8")
    tree = ast.parse(text)
    assert ast.get_docstring(tree), "say why this module exists and who may call it"
    long = [
        f"{node.name} ({node.end_lineno - node.lineno + 1} lines)"
        for node in ast.walk(tree)
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and node.end_lineno is not None
        and node.end_lineno - node.lineno >= MAX_FUNCTION_LINES
    ]
    assert not long, f"functions over {MAX_FUNCTION_LINES} lines: {long}"


@pytest.mark.parametrize("path", [path for path in PYTHON_FILES if path != Path(__file__)], ids=relative)
def test_nothing_is_left_undone(path: Path) -> None:
    found = [
        f"{number}: {line.strip()}"
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1)
        if BANNED.search(line) and not any(words in line for words in FOREIGN_WORDS)
    ]
    assert not found


@cache
def users_of_words() -> dict[str, set[Path]]:
    """Return which files hold a word."""
    users: dict[str, set[Path]] = {}
    for path in PYTHON_FILES:
        for word in set(re.findall(r"\w+", path.read_text(encoding="utf-8"))):
            users.setdefault(word, set()).add(path)
    return users


@pytest.mark.parametrize("path", SOURCES, ids=relative)
def test_every_module_is_imported_by_somebody(path: Path) -> None:
    if path.name not in ("__init__.py", "__main__.py"):
        assert users_of_words().get(path.stem, set()) - {path}, "a dead file: nobody names it"


def imports_of(path: Path) -> set[Path]:
    """Return which of our files a file imports, also late or for types alone."""
    found = set()
    for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
        if (
            isinstance(node, ast.ImportFrom)
            and node.module
            and node.module.partition(".")[0] in PACKAGES.values()
        ):
            found |= {file_of(f"{node.module}.{alias.name}") or file_of(node.module) for alias in node.names}
    return found - {None, path}


@cache
def file_of(module: str) -> Path | None:
    top = next((folder for folder, package in PACKAGES.items() if module.partition(".")[0] == package), None)
    if top is None:
        return None
    path = ROOT / top / module.replace(".", "/")
    return next((file for file in (path.with_suffix(".py"), path / "__init__.py") if file.exists()), None)


def test_no_files_import_each_other_in_a_circle() -> None:
    imports = {path: imports_of(path) for path in SOURCES}
    # Take away, again and again, what imports nothing that is left, or is imported by nothing: circles stay.
    while True:
        used = {path for found in imports.values() for path in found}
        ends = {path for path, found in imports.items() if path not in used or not found & imports.keys()}
        if not ends:
            break
        for path in ends:
            del imports[path]
    assert not {relative(path) for path in imports}


def test_tests_do_not_sleep() -> None:
    sleeping = [
        f"{relative(path)}:{number}"
        for path in sorted((ROOT / "tests" / "unit").rglob("*.py"))
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1)
        if re.search(r"\btime\.sleep\(", line)
    ]
    assert not sleeping, "await the condition instead"


def test_the_wheel_holds_exactly_our_packages() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    assert project["tool"]["hatch"]["build"]["targets"]["wheel"]["packages"] == [
        f"{folder}/{package}" for folder, package in PACKAGES.items()
    ]


def anchors_of(page: Path) -> set[str]:
    """Return the anchors that Git hosts make of a page's headings."""
    headings = re.findall(r"^#+ (.+)$", page.read_text(encoding="utf-8"), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading).lower().replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", PAGES, ids=relative)
def test_links_between_pages_lead_somewhere(page: Path) -> None:
    text = re.sub(r"```.*?```", "", page.read_text(encoding="utf-8"), flags=re.DOTALL)
    broken = []
    for link in re.findall(r"\]\(([^)\s]+)\)", text):
        if "://" in link:
            continue
        name, _, anchor = link.partition("#")
        target = page.parent / name if name else page
        if not target.exists() or (anchor and anchor not in anchors_of(target)):
            broken.append(link)
    assert not broken
