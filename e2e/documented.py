"""Runs the commands of the guides word for word, so that they cannot differ from the tests.

A tested block is the `console` block after `<!-- tested: NAME -->`. The guides set REPOSITORY and TAG in the shell.
"""

from __future__ import annotations

import os
import re
import subprocess
import textwrap
from collections.abc import Mapping
from pathlib import Path

from e2e.environment import ROOT, Environment

PAGES = tuple(
    ROOT / "docs" / "guides" / f"{name}.md"
    for name in ("install", "platforms", "upgrade", "backup", "undo", "storage-class", "gitops")
)
BLOCKS = (
    "install",
    "install-openshift",
    "bucket-secret",
    "production",
    "argo-cd",
    "create",
    "uninstall",
    "upgrade-operator",
    "upgrade-brokers",
    "back-up-volumes",
    "back-up-manifests",
    "bind-volumes",
    "apply-manifests",
    "read-hold",
    "accept",
    "recreate-cluster",
    "replace-volume",
)
_TIMEOUT_S = 900.0
_PROGRAMS = 'kubectl() { command "$KUBECTL" "$@"; }; helm() { command "$HELM" "$@"; }\n'


def commands(name: str) -> list[str]:
    """Return the commands of a block without their prompts. Raises AssertionError if the guides lack the block."""
    pattern = rf"<!-- tested: {re.escape(name)} -->\n *```console\n(.*?)```"
    blocks = re.findall(pattern, "".join(page.read_text(encoding="utf-8") for page in PAGES), re.DOTALL)
    assert len(blocks) == 1, f"the guides have {len(blocks)} blocks marked `tested: {name}`"
    return re.findall(r"^\$ ((?:.*\\\n)*.*)", textwrap.dedent(blocks[0]), re.MULTILINE)


def kinds_excluded_from_velero_restore() -> set[str]:
    """Return the resources that the backup guide's Velero command does not restore."""
    (command,) = commands("velero-restore")
    words = command.split()
    return set(words[words.index("--exclude-resources") + 1].split(","))


def run(
    environment: Environment, name: str, directory: Path = ROOT, placeholders: Mapping[str, str] = {}
) -> str:
    """Run a block, print it, and return its output. Raises AssertionError if a command fails."""
    repository, tag = environment.repository_and_tag
    variables = {
        "REPOSITORY": repository,
        "TAG": tag,
        "KUBECONFIG": str(environment.kubeconfig),
        "KUBECTL": environment.kubectl,
        "HELM": environment.helm,
        **placeholders,
    }
    output = ""
    for command in commands(name):
        done = subprocess.run(
            ["bash", "-o", "pipefail", "-euc", _PROGRAMS + command],
            cwd=directory,
            env=os.environ | variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=_TIMEOUT_S,
            check=False,
        )
        print(f"$ {command}\n{done.stdout}", end="")
        assert done.returncode == 0, f"{command}: {done.stdout}"
        output += done.stdout
    return output
