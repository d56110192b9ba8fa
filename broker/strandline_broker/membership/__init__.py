"""The parts of the cluster contract that only brokers use. `strandline_cluster` has the shared parts."""
