"""Restore points: consistent states of the cluster that are stored while applications run (design 7.8)."""
