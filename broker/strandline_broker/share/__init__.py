"""The pure state machines of share partitions (KIP-932). The members of share groups are in `group.share`."""
