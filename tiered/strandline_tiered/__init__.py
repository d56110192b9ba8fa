"""Tiered storage: everything that Strandline keeps in a bucket. It imports no other Strandline package.

| part | content |
|---|---|
| `stores` | the object store interface, and its backends |
| `formats` | the keys and encodings of objects |
| `protocol` | how a leader uploads and deletes |
| `reading` | reads for consumers, inspection and verification |
| `segment_builder` | builds and verifies a segment object in memory |
| `tails` | the records between restore points |
"""
