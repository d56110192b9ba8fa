"""Signing keys and service account tokens for OAUTHBEARER tests."""

from functools import cache
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

NOW = 1_800_000_000.0
ISSUER, AUDIENCE = "https://kubernetes.default.svc.cluster.local", "strandline:shop/demo"
RSA_KEY = rsa.generate_private_key(65537, 2048)
EC_KEY = ec.generate_private_key(ec.SECP256R1())
ED_KEY = ed25519.Ed25519PrivateKey.generate()

NAME = "system:serviceaccount:shop:orders"


def public(key: Any, kid: str, **more: str) -> dict[str, Any]:
    algorithm = {"rsa": "RS256", "ec": "ES256", "ed": "EdDSA"}[kid]
    document = jwt.get_algorithm_by_name(algorithm).to_jwk(key.public_key(), as_dict=True)
    return {**document, "kid": kid, "use": "sig", **more}


KEY_SET = {"keys": [public(RSA_KEY, "rsa", alg="RS256"), public(EC_KEY, "ec"), public(ED_KEY, "ed")]}
CLAIMS = {"iss": ISSUER, "aud": [AUDIENCE], "sub": NAME, "exp": NOW + 600, "nbf": NOW - 5, "iat": NOW - 5}


@cache  # loading an RSA key validates it, which is slow
def _signing_key(key: Any, algorithm: str) -> jwt.PyJWK:
    return jwt.PyJWK(jwt.get_algorithm_by_name(algorithm).to_jwk(key, as_dict=True), algorithm)


def token(*, key: Any = RSA_KEY, algorithm: str = "RS256", kid: str | None = "rsa", **claims: Any) -> str:
    """Return a token without `typ`, as the API server issues them. Claims that are None are omitted."""
    held = {name: value for name, value in {**CLAIMS, **claims}.items() if value is not None}
    headers = {"typ": None, **({"kid": kid} if kid else {})}
    return jwt.encode(held, _signing_key(key, algorithm), algorithm, headers=headers)
