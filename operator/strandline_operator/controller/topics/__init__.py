"""Decisions about topics, from their creation to their purge. Start with `lifecycle`."""
