"""`strandline mirror` between two running Strandline clusters: logins, Topics in Git, and a forced promotion."""

import json
import shlex
import subprocess
import time
from pathlib import Path

import pytest
from tests.foreign.cluster import show
from tests.foreign.sasl_cluster import PASSWORD, SaslCluster
from tests.harness.cli.commands import PROGRAM, invoke, strandline
from tests.harness.manual import pages
from tests.harness.security.tokens import token
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import wait_for

pytestmark = pytest.mark.foreign
PAGE = "docs/guides/migration.md"
ARGUMENTS = shlex.split("-f mirror.yaml --source active.properties --properties strandline.properties")


def test_a_standby_logs_in_follows_topics_from_git_and_is_promoted_with_force(tmp_path):
    def mirror(*words, status=0):
        result = invoke("mirror", *words, *ARGUMENTS, folder=tmp_path)
        show(f"$ strandline mirror {' '.join(words)}\n{result.output}")
        assert result.exit_code == status
        return result

    def log_in(settings):
        address = f"bootstrap.servers=localhost:{source.ports['SASL_SSL']}\n"
        (tmp_path / "active.properties").write_text(address + settings)

    def password(mechanism, text=PASSWORD):
        return Path(source.properties("SASL_SSL", mechanism, text)).read_text()

    def oauth(**claims):
        now = time.time()
        (tmp_path / "token").write_text(
            token(**{"exp": now + 600, "nbf": now - 600, "iat": now - 600, **claims})
        )
        tls = "".join(
            line for line in password("PLAIN").splitlines(keepends=True) if not line.startswith("sasl.")
        )
        url = (tmp_path / "token").as_uri()
        return f"{tls}sasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url={url}\n"

    (tmp_path / "mirror.yaml").write_text(pages.listing(PAGE, "mirror.yaml"))
    with SaslCluster(tmp_path) as source, DevCluster(tmp_path / "standby") as target:
        (tmp_path / "strandline.properties").write_text(f"bootstrap.servers={target.bootstrap}\n")
        strandline("produce", "shop.orders", "--partition", "0", "--server", source.bootstrap, stdin="a\nb\n")
        for settings in (password("PLAIN"), password("SCRAM-SHA-256"), oauth()):
            log_in(settings)
            assert "shop.orders" in mirror("plan").stdout
        strandline(
            "apply",
            "-f",
            "-",
            "--data-dir",
            target.data_dir,
            stdin=mirror("plan", "--topic-manifests").stdout,
        )
        log_in(password("SCRAM-SHA-512", "wrong"))
        assert "AccessDenied" in mirror("plan", status=1).stderr

        log_in(oauth(exp=time.time() - 300))
        log = tmp_path / "copier.log"
        command = [PROGRAM, "mirror", "run", *ARGUMENTS]
        with log.open("wb") as output, subprocess.Popen(command, cwd=tmp_path, stderr=output) as copier:
            try:
                wait_for(lambda: "AccessDenied" in log.read_text(), log.read_text)
                oauth()
                wait_for(
                    lambda: json.loads(mirror("status", "-o", "json").stdout).get("lag") == 0, interval_s=2
                )
                assert "--cancel" in mirror("promote", "shop.", "--timeout", "1", status=1).stderr
                mirror("promote", "shop.orders", "--cancel")
                assert "Following" in mirror("status").stdout
            finally:
                copier.terminate()
        show(log.read_text())
        source.stop()
        early = invoke("produce", "shop.orders", "--server", target.bootstrap, stdin="early\n")
        assert "a mirror copies this topic" in early.stderr

        (documented,) = (entry for entry in pages.commands(PAGE) if "--force" in entry.line)
        done = pages.run_shell(tmp_path, documented.line)
        show(done.stderr + done.stdout)
        assert done.returncode == 0
        assert documented.matches(done.stderr + done.stdout)
        assert "Promoted (forced)" in mirror("status").stdout
        strandline("produce", "shop.orders", "--partition", "0", "--server", target.bootstrap, stdin="c\n")
        assert strandline("consume", "shop.orders", "--server", target.bootstrap) == "a\nb\nc\n"
