"""Starts the web console of `strandline dev` when the first browser connects.

The supervisor opens the console's listening socket at its start, so it can print the URL at once, but it never accepts
a connection. When a connection is waiting, it starts `strandline console` and passes the socket to that process. A
console that is never opened thus costs only a socket, and record searches run in a process where they cannot delay the
controller.

The *token* is the secret in the URL that gives access to the console. The supervisor creates it, so the URL stays valid
if the console restarts. The token reaches the console through standard input, because other users of the machine can see
a process's arguments.
"""

import asyncio
import contextlib
import os
import random
import socket
import sys
from typing import TYPE_CHECKING, Final

from strandline_cli.console import address
from strandline_cluster.network.backoff import Backoff

if TYPE_CHECKING:
    from strandline_cli.store.layout import DataDir

PORT_OFFSET: Final = 2000
"""The console prefers the Kafka port plus this number, and takes any free port if that one is in use."""
_MAX_RESTART_PAUSE_S: Final = 4.0
"""Without a pause, a console that fails at its start would be restarted in a tight loop."""


class DevConsole:
    """Owns the console's socket, token and process. Call `listen` first, and then `run` as a task."""

    def __init__(self, layout: DataDir, kafka_port: int) -> None:
        self._layout = layout
        self._port = kafka_port + PORT_OFFSET if kafka_port else 0
        self._token = address.new_token()
        self._listener: socket.socket | None = None

    def listen(self) -> str:
        """Open the socket, write the URL to its file, and return the line that tells the user where the console is."""
        path = self._layout.console_file
        try:
            self._listener = address.listen(self._port, or_any=True)
            url = address.url_of(self._listener, self._token)
            path.unlink(missing_ok=True)
            # The URL contains the token, so only the owner may read the file.
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
            with open(descriptor, "w", encoding="utf-8") as file:
                file.write(f"{url}\n")
        except OSError as error:
            return f"warning: the console is not available ({error}); start it with: strandline console"
        if sys.stderr.isatty():
            return f"browse records at {url}"
        # Output that is not a terminal usually ends up in a log, which must not contain the token.
        return f"browse records at the URL in {path}"

    async def run(self) -> None:
        """Start the console whenever a connection is waiting and no console is running, until cancelled."""
        if self._listener is None:
            return
        backoff = Backoff(random.SystemRandom(), first_s=1.0, cap_s=_MAX_RESTART_PAUSE_S)
        try:
            while True:
                await _wait_for_connection(self._listener)
                await self._run_process(self._listener.fileno())
                await asyncio.sleep(backoff.next_s())
        except asyncio.CancelledError:
            self.close()
            raise

    def close(self) -> None:
        """Close the socket and remove the file with the URL."""
        if self._listener is not None:
            self._listener.close()
        with contextlib.suppress(OSError):
            self._layout.console_file.unlink()

    async def _run_process(self, socket_fd: int) -> None:
        """Run one console process until it exits. If this task is cancelled, kill the process.

        Its standard input stays open after the token is written. The console exits when that pipe closes, so it cannot
        outlive a supervisor that was killed.
        """
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "strandline_cli", "console"),
            *("--data-dir", str(self._layout.path), "--socket-fd", str(socket_fd)),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.DEVNULL,
            pass_fds=[socket_fd],
            start_new_session=True,
        )
        assert process.stdin is not None, "it is a pipe"
        try:
            process.stdin.write(f"{self._token}\n".encode())
            await process.wait()
        finally:
            process.stdin.close()
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.wait()


async def _wait_for_connection(listener: socket.socket) -> None:
    """Wait until a client connects, without accepting the connection, so that the console process can accept it."""
    loop = asyncio.get_running_loop()
    waiting = asyncio.Event()
    loop.add_reader(listener, waiting.set)
    try:
        await waiting.wait()
    finally:
        loop.remove_reader(listener)
