"""Detects that the volume or the cluster store is an older copy, and rebuilds the store (design sections 11.4 and 11.5)."""
