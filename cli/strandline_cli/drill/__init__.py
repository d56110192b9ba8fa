"""`strandline tier drill`: restores a temporary copy of a cluster, and compares it with the bucket.

The *source* is the cluster in the bucket, which is only read. `procedure` has the steps. See docs/design/restore.md#drills.
"""
