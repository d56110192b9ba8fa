"""A skipped end-to-end test fails its shard, unless the skip is declared. No test here reaches a cluster."""

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
PLACEHOLDERS = dict.fromkeys(("KUBECONFIG", "E2E_IMAGE", "E2E_CLIENT_IMAGE", "KUBECTL", "HELM"), "unused")


@pytest.mark.parametrize(
    ("shard", "cluster", "status", "output"),
    [
        ("basics", "lab", 1, "not set\nA shard must run all its tests"),
        ("basics", "kind", 0, "only the lab has a network"),
        ("", "lab", 0, "1 skipped"),
    ],
)
def test_a_missing_bucket(shard, cluster, status, output):
    variables = {"E2E_SHARD": shard, "E2E_HOOKS": str(ROOT / "e2e" / cluster / "hooks")}
    command = [sys.executable, "-m", "pytest", "e2e/test_table.py", "-m", "e2e", "-p", "no:cacheprovider"]
    done = subprocess.run(
        command, cwd=ROOT, env=PLACEHOLDERS | variables, capture_output=True, text=True, check=False
    )
    assert done.returncode == status, done.stdout
    assert output in done.stdout
