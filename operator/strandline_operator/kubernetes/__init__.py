"""Builds the Kubernetes objects of a Cluster and applies them.

`objects` builds the desired objects from a `Blueprint`, `plan` compares them with the observed objects, and `client`
applies the result. Builders are deterministic: the same Cluster, settings and observed state produce identical objects.
"""
