"""The local replicas of partitions: leadership, replication, the high watermark and acknowledgements."""
