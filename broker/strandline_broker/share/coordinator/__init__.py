"""The pure parts of the share coordinator, which stores the state of share partitions in `__share_group_state`."""
