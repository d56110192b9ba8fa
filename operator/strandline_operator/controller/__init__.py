"""The controllers: pure decisions about observed state, and the runtime that applies them to a cluster store.

`runtime` observes the cluster and builds a `world`. `decisions` turns it into `actions`, which `runtime` applies. The
decisions themselves are in the folders `topics`, `brokers`, `users`, `bucket`, `rollback` and `status`.
"""
