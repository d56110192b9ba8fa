"""Commands that can destroy or hide data, against one real cluster that was restored and started with the wrong bucket."""

import asyncio
import shlex
import shutil

import pytest
from tests.crash.restore_run import in_bucket
from tests.crash.tiering_run import TOPIC
from tests.harness.commands import invoke, strandline
from tests.harness.dev_cluster import DevCluster
from tests.harness.waiting import wait_for

RECORDS = [f"record {number}" for number in range(20)]
TEXT = "".join(f"{record}\n" for record in RECORDS)


@pytest.fixture(scope="module")
def data_dir(tmp_path_factory):
    folder = tmp_path_factory.mktemp("destructive")
    bucket, lost, restored = folder / "bucket", folder / "lost", folder / "restored"
    options = ("--bucket", str(bucket), "--config", "tiering_max_unuploaded_age_ms=1000")
    with DevCluster(lost, options=options):
        strandline("produce", TOPIC, "--data-dir", lost, stdin=TEXT)
        source = asyncio.run(in_bucket(bucket, (), {0: len(RECORDS)}))
    shutil.rmtree(lost)
    strandline(
        "tier", "restore", "--bucket", bucket, "--from", source, "--brokers", 1, "--data-dir", restored
    )
    # What an earlier version did when --bucket was forgotten.
    with DevCluster(restored, options=("--bucket", str(restored / "bucket"), "--force-bucket")):
        assert strandline("consume", TOPIC, "--data-dir", restored) == ""
    (restored / "bucket.json").unlink()
    with DevCluster(restored, options=("--bucket", str(bucket))):
        yield restored


def test_a_start_with_the_right_bucket_repairs_the_restored_cluster(data_dir):
    assert strandline("consume", TOPIC, "--data-dir", data_dir) == TEXT


def test_delete_prints_the_command_that_undoes_it(data_dir):
    strandline("topics", "create", "kept", "-p", 1, "-c", "retention.ms=-1", "--data-dir", data_dir)
    strandline("produce", "kept", "--data-dir", data_dir, stdin=TEXT)
    deleted = invoke("delete", "topic", "kept", "--data-dir", data_dir)
    assert (deleted.exit_code, deleted.stdout) == (0, "topic/kept deleted\n")
    assert "will be purged in 24h" in deleted.stderr
    _, *words = shlex.split(deleted.stderr.rpartition("until then: ")[2])
    assert strandline(*words) == "topic/kept undeleted\n"
    # The command writes to the cluster store, and the broker learns of the change shortly afterwards.
    consume = ("consume", "kept", "--data-dir", data_dir)
    wait_for(lambda: "there is no topic kept" not in invoke(*consume).stderr)
    assert strandline(*consume) == TEXT
    assert "retention.ms=-1" in strandline("describe", "kept", "--data-dir", data_dir)


def test_alter_checks_everything_first_and_warns_of_a_shorter_retention(data_dir):
    strandline("topics", "create", "altered", "-p", 2, "-c", "retention.ms=-1", "--data-dir", data_dir)
    assert (
        invoke(
            "topics", "alter", "altered", "-p", 1, "-c", "retention.ms=1h", "--data-dir", data_dir
        ).exit_code
        == 1
    )
    unset = invoke("topics", "alter", "altered", "--unset", "retention.ms", "--data-dir", data_dir)
    assert (unset.exit_code, "retention.ms changes from -1 to 604800000" in unset.stderr) == (0, True), (
        unset.output
    )
