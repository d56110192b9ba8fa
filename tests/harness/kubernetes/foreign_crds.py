"""The CRDs of Gateway API and cert-manager, from the directory that FOREIGN_CRDS_DIR names.

Copy the files there from `config/crd/standard` of github.com/kubernetes-sigs/gateway-api (v1.5.1 or newer) and from
`deploy/crds` of github.com/cert-manager/cert-manager (v1.21.1). Without the variable, the calling test is skipped.
"""

import os
from pathlib import Path

import pytest


def gateway_api_crds() -> list[Path]:
    """Return the files of Gateway and TLSRoute."""
    return [_directory() / f"gateway.networking.k8s.io_{plural}.yaml" for plural in ("gateways", "tlsroutes")]


def cert_manager_crds() -> list[Path]:
    """Return the files of Certificate and Issuer."""
    return [_directory() / f"cert-manager.io_{plural}.yaml" for plural in ("certificates", "issuers")]


def _directory() -> Path:
    if not os.environ.get("FOREIGN_CRDS_DIR"):
        pytest.skip("FOREIGN_CRDS_DIR is not set; see tests/harness/kubernetes/foreign_crds.py")
    return Path(os.environ["FOREIGN_CRDS_DIR"])
