"""The commands and programs of the guide to Arrow and Parquet print what it shows."""

from pathlib import Path

from tests.harness import pages
from tests.harness.dev_cluster import DevCluster

PAGE = "docs/guides/export.md"


def test_the_guide(tmp_path: Path) -> None:
    for name in ("sales.txt", "revenue.py", "latest.py"):
        (tmp_path / name).write_text(pages.listing(PAGE, name))
    with DevCluster(tmp_path / ".strandline"):
        for command in pages.commands(PAGE):
            done = pages.run(tmp_path, command.line)
            assert done.returncode == 0, done.stderr
            assert command.matches(done.stdout), f"$ {command.line}\n{done.stdout}"
