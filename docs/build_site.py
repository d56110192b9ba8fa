"""Builds the searchable site in .cache/site/site (`make site`), and fails on a broken link or anchor.

The pages are written to read well on a Git host. Zensical needs three things that they lack, so it builds from a copy:
a navigation tree, absolute URLs for files outside docs/, and four-space indentation in lists.
"""

import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any, Final

import yaml

ROOT: Final = Path(__file__).resolve().parents[1]
DOCS: Final = ROOT / "docs"
BUILD: Final = ROOT / ".cache" / "site"
# Pages whose lists and tables name the pages of their section.
INDEX_NAMES: Final = ("README.md", "design.md")

_RELATIVE_LINK: Final = re.compile(r"\]\((\.\./[^)\s]+)\)")
_PAGE_LINK: Final = re.compile(r"^(?:- |\| )\[`?([^\]`]+)`?\]\(([^)#]+\.md)\)", re.MULTILINE)
_LIST_MARKER: Final = re.compile(r"(-|\d+\.) ")


def navigation() -> list[Any]:
    """Return the navigation tree, with one section for each heading of docs/README.md."""
    tree: list[Any] = [{"Home": "README.md"}]
    for section in (DOCS / "README.md").read_text(encoding="utf-8").split("\n## ")[1:]:
        title, _, text = section.partition("\n")
        tree.append({title: _entries(text, DOCS)})
    return tree


def _entries(index: str, directory: Path) -> list[Any]:
    """Return the pages that an index lists. A linked index becomes a subsection."""
    entries: list[Any] = []
    for title, link in _PAGE_LINK.findall(index):
        page = directory / link
        path = page.relative_to(DOCS).as_posix()
        is_index = page.name in INDEX_NAMES
        entries.append(
            {title: [path, *_entries(page.read_text(encoding="utf-8"), page.parent)] if is_index else path}
        )
    return entries


def link_to_repository(text: str, page: Path, repository_url: str) -> str:
    """Replace the links that leave docs/ with URLs of the repository."""

    def replace(match: re.Match[str]) -> str:
        target = (page.parent / match[1]).resolve()
        if target.is_relative_to(DOCS):
            return match[0]
        return f"]({repository_url}/blob/main/{target.relative_to(ROOT).as_posix()})"

    return _RELATIVE_LINK.sub(replace, text)


def indent_lists(text: str) -> str:
    """Indent the content of list items by four spaces. CommonMark aligns it with the text after the marker instead."""
    lines, padding, in_code = [], "", False
    for line in text.splitlines():
        if line.startswith("```"):
            padding, in_code = "", not in_code
        elif line[:1].strip() and not in_code:
            marker = _LIST_MARKER.match(line)
            padding = " " * (4 - marker.end()) if marker else ""
        lines.append(padding + line if line.startswith(" ") else line)
    return "\n".join(lines) + "\n"


def main() -> int:
    """Build the site, and return Zensical's exit status."""
    config = yaml.safe_load((ROOT / "mkdocs.yml").read_text(encoding="utf-8"))
    shutil.rmtree(BUILD, ignore_errors=True)
    shutil.copytree(DOCS, BUILD / "docs", ignore=shutil.ignore_patterns("*.py", "__pycache__"))
    for page in DOCS.rglob("*.md"):
        text = link_to_repository(page.read_text(encoding="utf-8"), page, config["repo_url"])
        (BUILD / page.relative_to(ROOT)).write_text(indent_lists(text), encoding="utf-8")
    (BUILD / "mkdocs.yml").write_text(yaml.safe_dump(config | {"nav": navigation()}), encoding="utf-8")
    return subprocess.run(
        [sys.executable, "-m", "zensical", "build", "--strict"], cwd=BUILD, check=False
    ).returncode


if __name__ == "__main__":
    sys.exit(main())
