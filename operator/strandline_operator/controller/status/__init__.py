"""Derives the statuses and conditions of all resources. Start with `summaries`."""
