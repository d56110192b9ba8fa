"""Validates manifests as the API server does, without an API server.

`strandline dev` and `strandline apply` use the same CustomResourceDefinitions as Kubernetes, so structural schemas,
defaults, CEL rules and their messages are identical.
"""
