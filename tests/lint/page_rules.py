"""Rules for the Markdown pages."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

from docs.generate import generated_pages
from tests.lint.repository import Finding, Repository

_CODE_BLOCK = re.compile(r"```.*?```", re.DOTALL)
_LINK = re.compile(r"\]\(([^)\s]+)\)")
_HEADING = re.compile(r"^#+ (.+)$", re.MULTILINE)


def broken_links(repository: Repository) -> Iterator[Finding]:
    for page in repository.pages:
        # Blanks of the same length keep the positions of the other text.
        prose = _CODE_BLOCK.sub(lambda block: " " * len(block[0]), page.text)
        for match in _LINK.finditer(prose):
            link = match[1]
            if "://" in link:
                continue
            name, _, anchor = link.partition("#")
            target = page.location.parent / name if name else page.location
            if not target.exists() or (anchor and anchor not in _anchors(target)):
                yield Finding(page.path, page.line_at(match.start()), f"broken link to {link}")


def stale_pages(repository: Repository) -> Iterator[Finding]:
    for name, text in generated_pages().items():
        if (repository.root / "docs" / name).read_text(encoding="utf-8") != text:
            yield Finding(f"docs/{name}", 1, "this generated page is out of date; run `make docs`")


def _anchors(page: Path) -> set[str]:
    """Return the anchors that Git hosts derive from the headings of a page."""
    headings = _HEADING.findall(page.read_text(encoding="utf-8")) if page.is_file() else []
    return {re.sub(r"[^\w\- ]", "", heading).lower().replace(" ", "-") for heading in headings}
