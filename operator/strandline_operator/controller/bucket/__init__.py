"""The controller's part of flushes, restores and restore points. Brokers and the restore pod access the bucket."""
