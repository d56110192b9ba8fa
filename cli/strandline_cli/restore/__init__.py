"""The restore that `Cluster.spec.bootstrap` requests. It runs in the restore pod, or inside `strandline dev`."""
