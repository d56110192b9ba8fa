"""Reads the records of partitions, for exports, Tables, mirrors, topic copies and requeues."""
