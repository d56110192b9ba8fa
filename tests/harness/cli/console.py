"""Starts `strandline console`, and sends requests to its HTTP API."""

import contextlib
import http.client
import json
import subprocess
from collections.abc import Iterator
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from tests.harness.cli.commands import PROGRAM
from tests.real.waiting import HANG_TIMEOUT_S, wait_for


class Console(NamedTuple):
    """A running console. `url` is the address that it has printed, which includes the token."""

    url: str

    def request(self, path: str, body: object = None) -> tuple[int, bytes]:
        """Return the status and the body of the response. A request with a body is a POST."""
        url = urlsplit(self.url)
        headers = {"Authorization": f"Bearer {url.fragment.removeprefix('token=')}"}
        method, data = ("GET", None) if body is None else ("POST", json.dumps(body))
        with contextlib.closing(http.client.HTTPConnection(url.netloc, timeout=HANG_TIMEOUT_S)) as connection:
            connection.request(method, path, data, headers)
            response = connection.getresponse()
            return response.status, response.read()

    def get(self, path: str, body: object = None) -> Any:
        """Return the JSON at a path below /v1/. The request must succeed."""
        status, text = self.request(f"/v1/{path}", body)
        assert status == 200, (path, status, text)
        return json.loads(text)

    def search(self, topic: str, **query: object) -> tuple[list[Any], set[str]]:
        """Return the records of all pages of a search, and the reasons why it has not covered others."""
        query = {"from": "beginning", **query}
        page = self.get(f"topics/{topic}/search", query)
        records, omissions = page["records"], page["scope"]["omissions"] + page["omissions"]
        while page["remaining"]:
            page = self.get(f"topics/{topic}/search", {**query, "ranges": page["rest"]})
            records += page["records"]
            omissions += page["omissions"]
        return records, {omission["reason"] for omission in omissions}

    def await_loss(self, topic: str) -> None:
        """Wait until a restarted broker leads again and reports lost records. Before, a search fails or says "offline"."""
        wait_for(
            lambda: b'"unavailable"' in self.request(f"/v1/topics/{topic}/search", {"from": "beginning"})[1]
        )


@contextlib.contextmanager
def running_console(*options: object, environment: dict[str, str] | None = None) -> Iterator[Console]:
    """Run a console on a free port."""
    command = [str(word) for word in (PROGRAM, "console", "--port=0", *options)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as process:
        assert process.stdout is not None
        try:
            url = process.stdout.readline().strip()
            assert url, "the console has exited; see its error output"
            yield Console(url)
        finally:
            process.terminate()
