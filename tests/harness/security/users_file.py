"""A users file that a test can rewrite."""

import json
import os
from pathlib import Path

from tests.harness.security.support import entry


class Written:
    def __init__(self, path: Path) -> None:
        self.path = path
        self._time_ns = 1_700_000_000_000_000_000

    def write(self, text: str) -> None:
        self.path.write_text(text)
        self._time_ns += 1_000_000_000
        os.utime(self.path, ns=(self._time_ns, self._time_ns))

    def users(self, **passwords: str) -> None:
        self.write(json.dumps({"users": {name: entry(password) for name, password in passwords.items()}}))
