"""The TLS handshake of a connection to another broker."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.net import peers


def test_a_handshake_may_end_before_its_cancelled_task_has_closed_the_stream(monkeypatch):
    stream = Mock()
    monkeypatch.setattr(peers, "TlsStream", Mock(return_value=stream))

    async def scenario():
        connecting = asyncio.create_task(
            peers.SocketPeers._open_encrypted(AsyncMock(), Mock(), Mock(), "host")
        )
        await asyncio.sleep(0)
        (on_done,) = stream.handshake.call_args.args
        connecting.cancel()
        on_done(None)
        with pytest.raises(asyncio.CancelledError):
            await connecting

    run_with_virtual_threads(scenario())
