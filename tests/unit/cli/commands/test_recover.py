"""`strandline recover` sets only the annotations that the status asks for."""

import pytest
from click.testing import CliRunner
from tests.harness.operator.stored_cluster import StoredCluster

from strandline_cli.main import main
from strandline_cluster.model import CLUSTER

STATUS = {
    "conditions": [
        {"reason": "RecoveryHeld", "message": "erases audit; set strandline.io/accept=abc."},
        {"reason": "StoreIsOlder", "message": "set strandline.io/recover-from=def/2, which gives up records"},
    ],
    "problems": [
        {"reason": "TieringStuck", "message": "diverged", "nextStep": "set strandline.io/accept=log-1"}
    ],
}


@pytest.fixture
def cluster(tmp_path):
    cluster = StoredCluster(tmp_path)
    uid, operations = (
        cluster.get(CLUSTER, "demo")["metadata"]["uid"],
        [{"op": "add", "path": "/status", "value": STATUS}],
    )
    cluster.use(
        lambda store: store.patch_if(
            CLUSTER, "demo", uid=uid, tests=[], operations=operations, subresource="status"
        )
    )
    return cluster


def recover(cluster, *arguments):
    return CliRunner().invoke(main, ["recover", "--data-dir", str(cluster.path), *arguments])


def test_decisions_are_listed_explained_and_stored(cluster):
    assert recover(cluster).output.count("(strandline recover --") == 3
    assert "erases audit" in recover(cluster, "--accept", " ABC").output
    recover(cluster, "--accept", "log-1")
    recover(cluster, "--from", "def/1")
    assert cluster.get(CLUSTER, "demo")["metadata"]["annotations"] == {
        "strandline.io/accept": "abc,log-1",
        "strandline.io/recover-from": "def/1",
    }


@pytest.mark.parametrize("option", ["--accept=ab", "--accept=", "--accept=def", "--from=def", "--from=abc/1"])
def test_a_mistyped_incident_changes_nothing(cluster, option):
    assert "Error: " in recover(cluster, option).output
    assert not cluster.get(CLUSTER, "demo")["metadata"].get("annotations")
