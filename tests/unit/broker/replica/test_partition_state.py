"""Only `Partition` assigns its own state."""

import ast
from pathlib import Path

import strandline_broker
from strandline_broker.replica import partition

TRAFFIC_COUNTERS = {"bytes_out", "replicated_out", "transfers"}


def test_no_other_module_assigns_an_attribute_of_a_partition():
    protected = set(partition.Partition.__slots__) - TRAFFIC_COUNTERS
    assignments = [
        f"{path.name}:{node.lineno}"
        for path in Path(strandline_broker.__file__).parent.rglob("*.py")
        if "Partition" in (source := path.read_text()) and path != Path(partition.__file__)
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Attribute)
        and isinstance(node.ctx, ast.Store)
        and node.attr in protected
        and ast.unparse(node.value).endswith("partition")
    ]
    assert assignments == []
