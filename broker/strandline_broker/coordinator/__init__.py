"""Runs the state machines of `group` and `txn`, one for each internal topic partition that this broker leads."""
