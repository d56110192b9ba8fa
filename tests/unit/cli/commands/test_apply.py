"""`strandline apply` over several sources, into a store that no supervisor uses."""

import asyncio
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from strandline_cli.main import main
from strandline_cluster.stores.sqlite_store import SqliteStore

TOPIC = (
    "apiVersion: strandline.io/v1alpha1\nkind: Topic\nmetadata: {name: %s}\nspec: {clusterRef: {name: x}}\n"
)


@pytest.fixture
def data(tmp_path: Path) -> Path:
    async def make() -> None:
        store = SqliteStore(tmp_path / "cluster.db")
        await store.list("Topic")
        await store.close()

    asyncio.run(make())
    return tmp_path


def apply(data: Path, *names: object, stdin: str | bytes = "") -> Result:
    options = [option for name in names for option in ("-f", str(name))]
    return CliRunner().invoke(main, ["apply", *options, "--data-dir", str(data)], input=stdin)


def test_every_source_is_applied(data: Path, tmp_path: Path) -> None:
    folder = tmp_path / "m"
    folder.mkdir()
    (folder / "c.yaml").write_text(TOPIC % "c")
    (folder / "docker-compose.yml").write_text("services: {}\n")
    for name in "ab":
        (tmp_path / f"{name}.yaml").write_text(TOPIC % name)
    done = apply(
        data, tmp_path / "a.yaml", tmp_path / "b.yaml", "-", folder, folder / "c.yaml", stdin=TOPIC % "d"
    )
    assert done.exit_code == 0, done.output
    assert done.stdout.splitlines() == [f"topic/{name} created" for name in "abdc"]
    assert "skipped docker-compose.yml: not a Kubernetes object" in done.stderr


def test_nothing_is_applied_if_one_source_is_wrong(data: Path, tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text(TOPIC % "a")
    refused = apply(data, tmp_path / "a.yaml", "-", stdin=TOPIC % "2024")
    assert refused.exit_code == 1
    assert "standard input: line 3: Topic 2024: metadata.name: is not text" in refused.stderr
    other = apply(data, tmp_path / "a.yaml", "-", stdin=TOPIC.replace("}}", "}, partitions: 2}") % "a")
    assert f"standard input: Topic a: is declared in {tmp_path}/a.yaml too" in other.stderr
    assert apply(data, "-").exit_code == 1
    assert apply(data, tmp_path / "a.yaml").stdout == "topic/a created\n"


def test_a_dry_run_and_a_diff_say_what_would_change_and_write_nothing(data: Path, tmp_path: Path) -> None:
    file = tmp_path / "a.yaml"
    file.write_text(TOPIC % "a")

    def call(*arguments: str, stdin: str = "") -> Result:
        return CliRunner().invoke(main, [*arguments, "--data-dir", str(data)], input=stdin)

    for option in ("--dry-run", "--dry-run=server"):
        assert call("apply", option, "-f", str(file)).stdout == "topic/a created (dry run)\n"
    new = call("diff", "-f", str(file))
    assert (new.exit_code, new.stdout.splitlines()[:2]) == (1, ["--- /dev/null", "+++ topic/a"])
    assert call("get", "topics", "-o", "name").stdout == ""
    assert apply(data, file).exit_code == 0
    same = call("diff", "-f", str(file))
    assert (same.exit_code, same.output) == (0, "")
    changed = TOPIC.replace("}}", "}, partitions: 4, config: {retention.ms: 7d}}") % "a"
    more = call("diff", "-f", "-", stdin=changed)
    assert more.exit_code == 1
    assert more.stdout.splitlines() == [
        "--- topic/a",
        "+++ topic/a",
        '+spec.config[retention.ms]: "7d"',
        "-spec.partitions: 1",
        "+spec.partitions: 4",
    ]
    assert "configured (dry run)" in call("apply", "--dry-run", "-f", "-", stdin=changed).stdout
    assert '"partitions": 1' in call("get", "topic", "a", "-o", "json").stdout
    wrong = call("diff", "-f", "-", stdin=changed.replace("4", "none"))
    assert (wrong.exit_code, "spec.partitions" in wrong.stderr) == (2, True)
    assert call("diff", "-f", "nothing.yaml").exit_code == 2


def test_text_of_others_stays_text(data: Path) -> None:
    manifest = (TOPIC % "a").replace("name: a}", 'name: a, annotations: {who: "\\e[31m\\u202e"}}')
    for line in ("diff -f -", "apply -f -", "describe a", "get topic a -o json", "get topics -o yaml"):
        done = CliRunner().invoke(main, [*line.split(), "--data-dir", str(data)], input=manifest)
        assert done.exit_code == (line == "diff -f -"), done.output
        assert "\x1b" not in done.output
        assert "\u202e" not in done.output
    refused = CliRunner().invoke(main, ["describe", "topic", "\x1b[31m", "--data-dir", str(data)])
    assert r"there is no topic \x1b[31m" in refused.stderr
