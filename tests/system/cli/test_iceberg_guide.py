"""The local commands and the program of the guide to Iceberg tables print what it shows."""

from pathlib import Path

from tests.harness import pages
from tests.harness.dev_cluster import DevCluster

PAGE = "docs/guides/iceberg.md"


def test_the_guide(tmp_path: Path) -> None:
    for name in ("carts.txt", "carts.yaml", "lake.properties", "query.py"):
        (tmp_path / name).write_text(pages.listing(PAGE, name))
    with DevCluster(tmp_path / ".strandline", internal_partitions=1):
        for command in pages.commands(PAGE):
            if command.line.startswith(("kubectl", "helm", "make", "docker")):
                continue
            done = pages.run(tmp_path, command.line)
            assert done.returncode == 0, done.stderr
            assert command.matches(done.stdout), f"$ {command.line}\n{done.stdout}"
