"""Reads the demotions of a `strandline dev` cluster. A cluster without a fault must have none."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

from strandline_cluster.model import CLUSTER_STATE
from strandline_cluster.model.demotion import ANNOTATION_DEMOTION, Demotion, parse_demotion


def stored_demotion(data_dir: Path) -> Demotion | None:
    """Return the current or last demotion, without changing the store. Raises sqlite3.Error."""
    address = (data_dir / "cluster.db").absolute().as_uri()
    with closing(sqlite3.connect(f"{address}?mode=ro", uri=True)) as store:
        row = store.execute("SELECT body FROM objects WHERE kind = ?", (CLUSTER_STATE,)).fetchone()
    if row is None:
        return None
    annotations = json.loads(row[0])["metadata"].get("annotations") or {}
    return parse_demotion(annotations.get(ANNOTATION_DEMOTION, ""))
