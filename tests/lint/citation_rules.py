"""Rules for citations of the manual and the design.

Code cites a page by its path from the root, and a heading by its anchor, as in docs/design/log.md#cold-reads. Markdown
pages use ordinary links, which `page_rules.broken_links` checks.
"""

import re
from collections.abc import Iterator

from tests.lint.page_rules import anchors
from tests.lint.repository import File, Finding, Repository

_CITATION = re.compile(r"(?<![\w/])(docs/[\w/-]+\.md)(?:#([\w-]+))?")
# The words of a citation may be on two lines of a comment.
_NUMBERED_CITATION = re.compile(r"\bdesign(?:\.md|'s)?,?[\s#]+\(?(?:sections?[\s#]+)?\d", re.IGNORECASE)
# Within the design, a numbered heading, the word "section" or parentheses are enough to show a section number.
_SECTION_NUMBER = re.compile(r"^#+ \d|\b[Ss]ections?\s+\d|\(\d{1,2}\.\d{1,2}\)", re.MULTILINE)
# These tests have invented pages and wrong citations as their input.
_TESTS_OF_PAGES = ("tests/unit/repository/test_lint.py", "tests/unit/repository/test_site.py")


def broken_citations(repository: Repository) -> Iterator[Finding]:
    for file in _files_with_code(repository):
        for match in _CITATION.finditer(file.text):
            page, anchor = repository.root / match[1], match[2]
            if not page.is_file() or (anchor and anchor not in anchors(page)):
                yield Finding(file.path, file.line_at(match.start()), f"{match[0]} does not exist")


def numbered_citations(repository: Repository) -> Iterator[Finding]:
    """The design's sections have no numbers, because a number says nothing and goes stale unnoticed."""
    message = "the design has no section numbers; cite a heading, as in docs/design/log.md#cold-reads"
    for file in _files_with_code(repository) + repository.pages:
        matches = list(_NUMBERED_CITATION.finditer(file.text))
        if file.path.startswith("docs/design"):
            matches += _SECTION_NUMBER.finditer(file.text)
        for match in matches:
            yield Finding(file.path, file.line_at(match.start()), message)


def _files_with_code(repository: Repository) -> list[File]:
    files = repository.python_files + repository.other_texts
    return [file for file in files if file.path not in _TESTS_OF_PAGES]
