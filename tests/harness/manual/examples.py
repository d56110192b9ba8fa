"""The cluster that the programs in `examples/` expect, and the commands that their pages show."""

import re
from pathlib import Path

from tests.real.dev_cluster import DevCluster
from tests.real.ports import reserve_ports

ROOT = Path(__file__).resolve().parents[3]
EXAMPLES = ROOT / "examples"


def example_cluster(folder: Path) -> DevCluster:
    """Return a cluster like that of `make run`. One example needs the HTTP ports to be 1000 above the Kafka ports."""
    port = reserve_ports(3, http=True)
    return DevCluster(folder, brokers=3, port=port, options=("--manifests", str(EXAMPLES)))


def console_of(page: Path) -> tuple[str, str]:
    """Return the command that a page shows, and its output."""
    (block,) = re.findall(r"```console\n\$ (.*?)```", page.read_text(encoding="utf-8"), re.DOTALL)
    command, _, shown = block.partition("\n")
    return command, shown
