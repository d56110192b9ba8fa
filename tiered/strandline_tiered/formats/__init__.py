"""The keys and the encodings of a bucket's objects. docs/formats.md describes them byte by byte."""
