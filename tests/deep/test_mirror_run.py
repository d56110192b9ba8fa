"""`strandline mirror run` between two real clusters."""

import contextlib
import subprocess

from tests.harness.cli.commands import PROGRAM, invoke, strandline
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import wait_for


@contextlib.contextmanager
def running_copier(options, log_path):
    with (
        log_path.open("w") as log,
        subprocess.Popen([PROGRAM, "mirror", "run", *options], stderr=log) as process,
    ):
        try:
            yield
        finally:
            process.terminate()


def test_a_later_run_does_not_copy_a_deleted_promoted_topic_again(tmp_path):
    manifest, log = tmp_path / "mirror.yaml", tmp_path / "copier.log"
    manifest.write_text("{kind: Mirror, spec: {topics: [{prefix: shop.}]}}")
    with DevCluster(tmp_path / "source") as source, DevCluster(tmp_path / "target") as target:
        in_target = ("--server", target.bootstrap)
        options = ("-f", manifest, "--source", source.bootstrap, *in_target)

        def copy(name, awaited_text):
            strandline("produce", name, "--server", source.bootstrap, stdin="old\n")
            with running_copier(options, log):
                wait_for(lambda: invoke("consume", name, *in_target).stdout == "old\n")
                wait_for(lambda: awaited_text in log.read_text())

        copy("shop.orders", "created in the target")
        strandline("mirror", "promote", "--all", "--force", "--yes", *options)
        strandline("topics", "delete", "shop.orders", *in_target)
        copy("shop.refunds", "2 topics")
        assert "shop.orders" not in strandline("topics", *in_target)
        assert f"remove its line from {manifest}.promoted" in log.read_text()
        assert "shop.orders" not in strandline("mirror", "plan", *options)
        assert "shop.refunds promoted" in strandline(
            "mirror", "promote", "--all", "--force", "--yes", *options
        )

        (tmp_path / "mirror.yaml.promoted").unlink()
        assert "shop.orders" in strandline("mirror", "plan", *options)
