"""Writes kubectl output for the examples into docs/guides/install.md.

`python -m e2e.outputs` needs the environment and the running operator that E2E_KEEP=1 leaves.

Each generated part is between `<!-- printed: NAME -->` and `<!-- end -->`. The examples are applied to a separate
namespace, `shop`, which is deleted at the end.
"""

import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from e2e.demo import Demo
from e2e.environment import ROOT, Environment, MissingError
from e2e.installation import EXAMPLES
from e2e.kube import Kube, is_ready, wait_for

PAGES = {
    "get-wide": ROOT / "docs" / "guides" / "install.md",
}
NAMESPACE = "shop"
_READY_S = 300.0


def main() -> int:
    """Return the exit status."""
    try:
        environment = Environment.read()
    except MissingError as error:
        print(error, file=sys.stderr)
        return 2
    for name, part in printed(Kube(environment)).items():
        PAGES[name].write_text(replaced(PAGES[name].read_text(), name, part))
    return 0


def printed(kube: Kube) -> dict[str, str]:
    """Return kubectl's output for the examples, keyed by the name of the part."""
    commands = {
        "get-wide": f"get clusters.strandline.io,topics.strandline.io --namespace {NAMESPACE} --output wide"
    }
    with _examples(kube):
        return {name: _block(command, kube) for name, command in commands.items()}


@contextmanager
def _examples(kube: Kube) -> Iterator[None]:
    """Apply the examples in a separate namespace and wait until they are ready."""
    files = [text for path in EXAMPLES for text in ("--filename", str(path))]
    kube.kubectl("create", "namespace", NAMESPACE)
    try:
        kube.kubectl("apply", "--namespace", NAMESPACE, *files)
        Demo(kube, NAMESPACE).wait_until_ready()
        wait_for(lambda: is_ready(kube.custom(NAMESPACE, "topics", "hello")), _READY_S, "the Topic")
        yield
    finally:
        # Delete these objects while their Cluster exists, so that the operator removes the finalizers.
        kube.kubectl("delete", "slt,slc", "--all", "--namespace", NAMESPACE, "--timeout=180s", timeout_s=200)
        kube.kubectl("delete", "namespace", NAMESPACE, "--wait=false")


def _block(command: str, kube: Kube) -> str:
    lines = kube.kubectl(*command.split()).strip().splitlines()
    return "\n".join(["```console", f"$ kubectl {command}", *(line.rstrip() for line in lines), "```"])


def replaced(text: str, name: str, part: str) -> str:
    """Return the page with one part replaced. Raises AssertionError if the page has no such part, or several."""
    pattern = re.compile(rf"(<!-- printed: {re.escape(name)} -->\n).*?(<!-- end -->)", re.DOTALL)
    found, count = pattern.subn(lambda match: f"{match[1]}{part}\n{match[2]}", text)
    assert count == 1, f"{PAGES[name].name} has {count} parts {name}"
    return found


if __name__ == "__main__":
    sys.exit(main())
