"""Rules for the Markdown pages."""

import re
from collections.abc import Iterator
from pathlib import Path

from docs.build_site import INDEX_NAMES
from docs.generate import generated_pages
from tests.lint import manual_size
from tests.lint.repository import Finding, Repository

_CODE_BLOCK = re.compile(r"```.*?```", re.DOTALL)
_LINK = re.compile(r"\]\(([^)\s]+)\)")
_HEADING = re.compile(r"^#+ (.+)$", re.MULTILINE)
_EXPLICIT_ANCHOR = re.compile(r'<a id="([^"]+)">')
# Pages that users read from top to bottom. Reference pages are for look-up, and internals are for contributors.
_GUIDE = re.compile(r"README\.md|docs/(getting-started|concepts|operations|guides/.+)\.md")
_EXAMPLE_CLUSTER = "demo"
# These guides follow manifests/examples/production.yaml, so they may also name its Cluster.
_PRODUCTION_GUIDES = ("install", "platforms", "gitops", "failures", "tenants")
_CLUSTER_NAME = re.compile(
    r"(?:clusters\.strandline\.io[ /]|strandline\.io/cluster=|--cluster-name[ =]|clusterRef:\s+\{?name: )"
    r"(?P<name>[a-z][a-z0-9-]*)"
)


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
            if not target.exists() or (anchor and anchor not in anchors(target)):
                yield Finding(page.path, page.line_at(match.start()), f"broken link to {link}")


def stale_pages(repository: Repository) -> Iterator[Finding]:
    for name, text in generated_pages().items():
        page = repository.root / "docs" / name
        if not page.exists() or page.read_text(encoding="utf-8") != text:
            yield Finding(f"docs/{name}", 1, "this generated page is out of date; run `make docs`")


def manual_over_budget(repository: Repository) -> Iterator[Finding]:
    """Limit the whole manual, because a limit for each page only leads to more pages."""
    size = manual_size.measure(repository)
    if size.words > manual_size.MAX_WORDS or size.pages > manual_size.MAX_PAGES:
        advice = "remove what is duplicated or rare. `python -m tests.lint.manual_size` lists the pages"
        yield Finding("docs/README.md", 1, f"the manual has {size}; {advice}")


def unlisted_pages(repository: Repository) -> Iterator[Finding]:
    """Report pages in docs/ that no index in docs/ links to, because the site's navigation would omit them."""
    manual = [page for page in repository.pages if page.path.startswith("docs/")]
    indexes = [page for page in manual if page.location.name in INDEX_NAMES]
    listed = {index.location.parent / link for index in indexes for link in _LINK.findall(index.text)}
    for page in manual:
        if page.location not in listed and page.path != "docs/README.md":
            yield Finding(
                page.path, 1, "add this page to docs/README.md, or to the index page of its section"
            )


def other_example_clusters(repository: Repository) -> Iterator[Finding]:
    """Report a guide that names another Cluster than the rest, because readers paste their commands in sequence."""
    for page in repository.pages:
        if not _GUIDE.fullmatch(page.path):
            continue
        allowed = {_EXAMPLE_CLUSTER}
        if page.location.stem in _PRODUCTION_GUIDES:
            allowed.add("production")
        for match in _CLUSTER_NAME.finditer(page.text):
            if match["name"] not in allowed:
                message = f"call the example Cluster `{_EXAMPLE_CLUSTER}`, not `{match['name']}`"
                yield Finding(page.path, page.line_at(match.start("name")), message)


def anchors(page: Path) -> set[str]:
    """Return the explicit anchors of a page, and those that Git hosts derive from its headings."""
    text = page.read_text(encoding="utf-8") if page.is_file() else ""
    derived = {
        re.sub(r"[^\w\- ]", "", heading).lower().replace(" ", "-") for heading in _HEADING.findall(text)
    }
    return derived | set(_EXPLICIT_ANCHOR.findall(text))
