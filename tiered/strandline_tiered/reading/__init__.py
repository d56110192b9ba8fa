"""Reads a bucket without changing it: for consumers, for inspection and for verification."""
