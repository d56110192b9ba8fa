"""Restores a cluster from its bucket. `procedure` has the steps, and `runner` runs them for `Cluster.spec.bootstrap`."""
