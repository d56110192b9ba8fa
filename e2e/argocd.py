"""Argo CD, the Git repository that it syncs, and the copy of manifests/gitops in that repository."""

import json
import re
import shutil
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from e2e.environment import CHART, ROOT
from e2e.kube import Kube

APPLICATIONS = "applications.argoproj.io"
IN_ARGO_CD = ("--namespace", "argocd")
SYNC_S = 420.0
_POLL_S = 2.0
_REFRESH_S = 20.0


@dataclass(frozen=True, slots=True)
class Repository:
    """A work tree on the branch `main`. Argo CD reads its commits at `url`, without a push."""

    tree: Path
    url: str

    def git(self, *arguments: str) -> str:
        """Run git in the work tree, and return its output."""
        command = ["git", "-C", str(self.tree), *arguments]
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()

    def copy_example(self) -> None:
        """Replace the contents with manifests/gitops, and with the chart that the operator's Application needs."""
        self.git("rm", "-r", "--quiet", "--force", "--ignore-unmatch", ".")
        shutil.copytree(ROOT / "manifests" / "gitops", self.tree, dirs_exist_ok=True)
        shutil.copytree(CHART, self.tree / "charts" / "strandline", dirs_exist_ok=True)

    def set_marked(self, path: str, key: str, value: object) -> None:
        """Replace the value of `key`, with its nested lines. Fails unless the key's line is marked `CHANGE`."""
        pattern = rf"^( *){key}:.*# CHANGE.*\n(?:\1 .*\n)*"
        text, count = re.subn(
            pattern,
            lambda match: f"{match[1]}{key}: {json.dumps(value)} # CHANGE\n",
            (self.tree / path).read_text(),
            flags=re.MULTILINE,
        )
        assert count == 1, f"{path} has {count} marked lines for {key}"
        (self.tree / path).write_text(text)

    def replace(self, path: str, old: str, new: str) -> None:
        """Replace a text that occurs once in a file."""
        text = (self.tree / path).read_text()
        assert text.count(old) == 1, f"{path} has {old!r} {text.count(old)} times"
        (self.tree / path).write_text(text.replace(old, new))

    def commit(self, message: str) -> None:
        """Commit all changes."""
        self.git("add", "--all")
        self.git("commit", "--quiet", "--message", message)

    def revert(self) -> None:
        """Revert the last commit."""
        self.git("revert", "--no-edit", "HEAD")


@dataclass(frozen=True, slots=True)
class ArgoCD:
    """Reads and changes Applications with kubectl."""

    kube: Kube
    repository: Repository

    def apply(self, path: str) -> None:
        """Apply the Applications in a file or folder of the repository."""
        self.kube.kubectl("apply", "--filename", str(self.repository.tree / path))

    def delete(self, name: str) -> None:
        """Request the deletion of an Application."""
        self.kube.kubectl("delete", APPLICATIONS, name, *IN_ARGO_CD, "--wait=false")

    def application(self, name: str) -> dict[str, Any]:
        """Return an Application, which is empty if it does not exist."""
        text = self.kube.kubectl("get", APPLICATIONS, name, *IN_ARGO_CD, "--ignore-not-found", "-o", "json")
        application: dict[str, Any] = json.loads(text or "{}")
        return application

    def resource_health(self, name: str, kind: str, resource: str) -> dict[str, str]:
        """Return the health and its message that Argo CD shows for one object of an Application."""
        for entry in self.application(name)["status"]["resources"]:
            if (entry["kind"], entry["name"]) == (kind, resource):
                return dict(entry["health"])
        return {}

    def wait_for_sync(self, name: str, health: str = "Healthy") -> list[str]:
        """Wait until an Application has synced the last commit and has this health. Return each health since the sync."""
        commit, seen = self.repository.git("rev-parse", "HEAD"), []
        deadline, refresh_at = time.monotonic() + SYNC_S, 0.0
        while True:
            if time.monotonic() >= refresh_at:  # Argo CD itself polls Git only every three minutes.
                refresh = "argocd.argoproj.io/refresh=normal"
                self.kube.kubectl("annotate", "--overwrite", APPLICATIONS, name, *IN_ARGO_CD, refresh)
                refresh_at = time.monotonic() + _REFRESH_S
            application = self.application(name)
            if _has_synced(application, commit):
                seen.append(application["status"]["health"]["status"])
                if seen[-1] == health:
                    distinct = list(dict.fromkeys(seen))
                    print(f"{name}: {self.repository.git('log', '-1', '--format=%s')}: {', '.join(distinct)}")
                    return distinct
            assert time.monotonic() < deadline, f"{name} is not {health}: {application.get('status')}"
            time.sleep(_POLL_S)

    def remove_applications(self) -> None:
        """Remove all Applications and the tenant's project, without deleting their objects."""
        kinds = (APPLICATIONS, "appprojects.argoproj.io")
        for name in self.kube.kubectl("get", ",".join(kinds), *IN_ARGO_CD, "--output=name").split():
            if not name.endswith("/default"):
                patch = '--patch={"metadata": {"finalizers": null}}'
                self.kube.kubectl("patch", name, *IN_ARGO_CD, "--type=merge", patch)
                self.kube.kubectl("delete", name, *IN_ARGO_CD, "--ignore-not-found")


def _has_synced(application: dict[str, Any], commit: str) -> bool:
    status = application.get("status") or {}
    sync = status.get("sync") or {}
    is_current = commit in (sync.get("revisions") or [sync.get("revision")])
    return is_current and sync.get("status") == "Synced" and "operation" not in application
