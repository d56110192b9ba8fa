"""Decisions about brokers: which are alive, which lead, which partitions move, and when brokers may stop."""
