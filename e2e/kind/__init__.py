"""Strandline on kind: `make kind`, `make kind-down` and `make e2e-kind`."""
