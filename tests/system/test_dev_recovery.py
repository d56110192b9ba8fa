"""`strandline dev` prints `ready` while a recovery waits for a decision, and `strandline recover` makes that decision."""

import re
import shutil

from tests.harness.cli.commands import strandline
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import wait_for


def test_a_lost_store_is_rebuilt_from_the_chosen_volume(tmp_path):
    directory, other = tmp_path / "data", tmp_path / "other"
    with DevCluster(directory, brokers=2) as cluster:
        strandline("topics", "create", "orders", "--replicas", 2, "--server", cluster.bootstrap)
        strandline("produce", "orders", "--server", cluster.bootstrap, stdin="kept\n")
    with DevCluster(other):
        pass
    for path in directory.glob("cluster.db*"):
        path.unlink()
    own_volume = (directory / "broker-0").rename(tmp_path / "own")
    (other / "broker-0").rename(directory / "broker-0")

    def recover(*options):
        return strandline("recover", "--data-dir", directory, *options)

    with DevCluster(directory, brokers=2) as cluster:
        (incident,) = re.findall(r"HistoriesDiverged: .*strandline recover --from (\w+)/", cluster.tail())
        recover("--from", f"{incident}/1")
        wait_for(lambda: f"--accept {incident}" in recover(), cluster.tail)
    # If broker 0 stopped last, its own volume has the only in-sync replica of some partitions.
    shutil.rmtree(directory / "broker-0")
    own_volume.rename(directory / "broker-0")
    with DevCluster(directory) as cluster:
        assert f"strandline recover --accept {incident}" in cluster.tail()
        recover("--accept", incident)
        wait_for(lambda: "no incident" in recover(), cluster.tail)
        assert "kept" in strandline(
            "consume", "orders", "--server", cluster.bootstrap, "--from-beginning", "--max-messages", 1
        )
