"""Delivers records to the members of share groups, on the partition leader. Imported on the first share request."""
