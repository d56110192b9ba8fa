"""Classic groups, whose members join, sync and compute the assignment. Start with `protocol`."""
