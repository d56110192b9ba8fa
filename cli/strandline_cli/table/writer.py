"""The writer of a Table."""

from __future__ import annotations

import threading
from collections.abc import Callable

from strandline_cli.table.access import Access
from strandline_cluster.model.table import TableIdentity, TableSpec, TableStatus


def write_table(
    spec: TableSpec,
    identity: TableIdentity,
    access: Access,
    stop: threading.Event,
    report: Callable[[TableStatus], None],
    *,
    once: bool = False,
) -> TableStatus:
    """Write the topic to the table until `stop` is set, and return the last status.

    The call blocks, and its thread must not have a running event loop. `report` is called in that thread after every
    commit and every problem, and otherwise every few seconds. No failure of another system raises an exception: the
    writer reports a problem and tries again. When `stop` is set, it commits the rows that it has read. To apply a
    changed spec, stop the call and make another one.

    With `once`, the call returns when the table has all records up to the topic's current end, or at the first problem.
    """
    raise NotImplementedError
