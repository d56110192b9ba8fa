"""Runs the commands of the guides word for word, so that they cannot differ from the tests.

A tested block is the `console` block after `<!-- tested: NAME -->`. The guides set REPOSITORY and TAG in the shell.
A sample is a `yaml` block. Tests can read only what BLOCKS and SAMPLES list, so a unit test notices if a guide loses one.
"""

import os
import re
import subprocess
import textwrap
from collections.abc import Mapping
from pathlib import Path

from e2e.environment import ROOT, Environment

_GUIDES = ROOT / "docs" / "guides"
PAGES = tuple(
    _GUIDES / f"{name}.md"
    for name in ("install", "clients", "platforms", "upgrade", "kubernetes-backup", "undo", "pods", "gitops")
)
BLOCKS = (
    "install",
    "install-openshift",
    "bucket-secret",
    "production",
    "argo-cd",
    "create",
    "admin-in-pod",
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
    "velero-restore",
    "undo-retention",
    "undo-offsets",
    "undo-cluster",
    "undo-copy",
    "undo-lag",
    "minio-user",
)
# A text that only the sample contains, and the sample's guide.
SAMPLES = {
    "access: Tenant": "install",
    "matchConditions:": "platforms",
}
_TIMEOUT_S = 900.0
_PROGRAMS = 'kubectl() { command "$KUBECTL" "$@"; }; helm() { command "$HELM" "$@"; }\n'


def commands(name: str) -> list[str]:
    """Return the commands of a block without their prompts. Raises AssertionError if the guides lack the block."""
    assert name in BLOCKS, f"add {name} to BLOCKS in {__file__}"
    pattern = rf"<!-- tested: {re.escape(name)} -->\n *```console\n(.*?)```"
    blocks = re.findall(pattern, "".join(page.read_text(encoding="utf-8") for page in PAGES), re.DOTALL)
    assert len(blocks) == 1, f"the guides have {len(blocks)} blocks marked `tested: {name}`"
    return re.findall(r"^\$ ((?:.*\\\n)*.*)", textwrap.dedent(blocks[0]), re.MULTILINE)


def sample(text: str) -> str:
    """Return the sample that contains this key of SAMPLES. Raises AssertionError unless its guide has exactly one."""
    page = _GUIDES / f"{SAMPLES[text]}.md"
    blocks = re.findall(r"```yaml\n(.*?) *```", page.read_text(encoding="utf-8"), re.DOTALL)
    samples = [block for block in blocks if text in block]
    assert len(samples) == 1, f"{page.name} has {len(samples)} samples with `{text}`"
    return textwrap.dedent(samples[0])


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
