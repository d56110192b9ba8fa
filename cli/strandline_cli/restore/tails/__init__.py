"""Turns the source's tails into ordinary segments, so that the rest of a restore needs no rules for tails.

A tail has the record batches that all partitions received since the previous tail, as one or more *pieces* for each
partition. A restore *extends* a partition's manifest with segments that it builds from these pieces.

| module | job |
|---|---|
| `at_tail` | extends the manifests of a restore point, all to the same tail |
| `after_uploads` | extends the newest manifests, each as far as the tails continue it |
| `extender` | extends one manifest, with the modules below |
| `download` | verifies the pieces, and keeps them in a `scratch` file |
| `joining` | selects the pieces that continue a manifest |
| `segments` | builds the segment objects, which the `view` adds to the source's bucket |

See docs/design/restore.md#restoring-from-tails.
"""
