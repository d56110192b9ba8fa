"""Share groups (KIP-932): members, assignments, and the list of partitions that have share state."""
