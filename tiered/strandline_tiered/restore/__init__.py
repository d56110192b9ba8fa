"""Restores a lost cluster's data for a new cluster. `plan` decides, and `restorer` executes."""
