"""The broker: wire protocol, network, log, replication and coordinators."""

from __future__ import annotations

from strandline_cluster import old_paths

old_paths.install()
