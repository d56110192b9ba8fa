"""Rules for the kubectl commands in the manual, in manifests, and in the product's messages and alerts."""

import re
from collections.abc import Iterator

from tests.lint.repository import Finding, Repository

from strandline_cluster.model import API_VERSION, GROUP, KINDS

_VERBS = "annotate|delete|describe|edit|explain|get|label|patch|scale|wait|autoscale"
# Between the words of a command, a comment or a string literal may continue on the next line.
_SPACE = r"""(?:[ ]*["']?[ ]*\\?\n\s*(?:\#|f?["'])?\s*|[ ]+)"""
_OPTIONS = rf"(?:{_SPACE}(?:(?:-[lno]|--(?:context|for|namespace|output|selector|timeout)) \S+|-\S+))*"
_COMMAND = re.compile(rf"kubectl{_OPTIONS}{_SPACE}(?P<verb>{_VERBS}){_OPTIONS}{_SPACE}(?P<kinds>[\w.,/-]+)")
_AMBIGUOUS = {
    name: info.plural
    for kind, info in KINDS.items()
    if info.api_version == API_VERSION
    for name in (kind.lower(), info.plural)
}


def kinds_without_group(repository: Repository) -> Iterator[Finding]:
    """Report names such as `clusters` and `users`, which kubectl may resolve to the API group of other software."""
    for file in (*repository.pages, *repository.sources, *repository.other_texts):
        for match in _COMMAND.finditer(file.text):
            for kind in match["kinds"].split(","):
                name, _, rest = kind.partition("/")[0].lower().partition(".")
                if name in _AMBIGUOUS and not rest.endswith(GROUP):
                    better = "its short name" if match["verb"] == "explain" else f"{_AMBIGUOUS[name]}.{GROUP}"
                    message = f"kubectl may resolve `{name}` to another API group; write {better}"
                    yield Finding(file.path, file.line_at(match.start("kinds")), message)
