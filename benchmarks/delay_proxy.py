"""A TCP proxy that delays a local broker's responses: `python -m benchmarks.delay_proxy PORT DELAY_MS`.

The proxy listens on the broker's port of a second loopback address, which the broker must advertise.
"""

import asyncio
import contextlib
import subprocess
import sys
from collections.abc import Iterator

from tests.real.clients.load import LoadError
from tests.real.systems import HOST

PROXY_HOST = "127.0.0.2"


@contextlib.contextmanager
def delayed(port: int, delay_ms: int) -> Iterator[None]:
    """Run the proxy in a process of its own for the duration of the block. Raises LoadError."""
    command = [sys.executable, "-m", __name__, str(port), str(delay_ms)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            if not process.stdout.readline():
                raise LoadError(f"the proxy cannot listen on {PROXY_HOST}:{port}")
            yield
        finally:
            process.kill()


async def _forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay_s: float) -> None:
    def write(data: bytes) -> None:
        if not writer.is_closing():
            writer.write(data)

    loop = asyncio.get_running_loop()
    with contextlib.suppress(OSError):
        while data := await reader.read(1 << 20):
            loop.call_later(delay_s, write, data)
    loop.call_later(delay_s, writer.close)


async def _serve(port: int, delay_s: float) -> None:
    async def connect(client_reader: asyncio.StreamReader, client_writer: asyncio.StreamWriter) -> None:
        try:
            reader, writer = await asyncio.open_connection(HOST, port)
        except OSError:
            client_writer.close()
            return
        await asyncio.gather(_forward(client_reader, writer, 0), _forward(reader, client_writer, delay_s))

    server = await asyncio.start_server(connect, PROXY_HOST, port)
    print("ready", flush=True)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(_serve(int(sys.argv[1]), int(sys.argv[2]) / 1000))
