"""Runs the share partitions (`share.partition`) of the partitions that this broker leads. Start with `leader`."""
