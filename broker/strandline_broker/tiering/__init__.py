"""The broker's only access to the bucket: segment uploads, remote reads, topic manifests and offset snapshots."""
