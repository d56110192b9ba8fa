"""Restores a lost cluster's data for a new cluster. `cluster_reader` reads, `plan` decides, and `restorer` executes."""
