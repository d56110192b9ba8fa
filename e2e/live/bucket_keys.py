"""Keys of the lab's S3 server that a test can revoke."""

import secrets

from e2e.environment import Hooks


class BucketKeys:
    """The valid keys of one Cluster."""

    def __init__(self, hooks: Hooks) -> None:
        self._hooks = hooks
        self._access_keys: list[str] = []

    def add(self) -> dict[str, str]:
        """Create a pair of keys, and return it with the names that the fixture `bucket` uses."""
        access_key, secret_key = secrets.token_hex(8), secrets.token_hex(16)
        self._hooks("s3-add-key", access_key, secret_key)
        self._access_keys.append(access_key)
        return {"access_key": access_key, "secret_key": secret_key}

    def revoke_older(self) -> None:
        """Revoke all pairs but the newest."""
        while len(self._access_keys) > 1:
            self._hooks("s3-remove-key", self._access_keys.pop(0))
