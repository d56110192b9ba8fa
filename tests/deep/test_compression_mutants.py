"""Each rule for compressed replication is needed: without it, a scenario fails in the expected way."""

import pytest
from tests.harness.mutation.source_mutant import mutate
from tests.harness.replica import compressed as scenarios
from tests.harness.wire.compressed import assert_output_is_limited

from strandline_broker.api.handlers.fetch import FetchHandler
from strandline_broker.api.handlers.fetch_replica import ReplicaFetchHandler
from strandline_broker.replica.compression import CompressionOffers, CompressionStream
from strandline_protocol.fetch_compression import ResponseDecompressor

# The scenario, the expected failure, and the arguments of `mutate`.
MUTANTS = {
    "a context survives a reconnect": (
        scenarios.follower_reconnects,
        "does not resume",
        (
            ReplicaFetchHandler,
            "_encode",
            ".get(connection)",
            ".setdefault(result.request.replica_id, self.compression.open_stream())",
        ),
    ),
    "a larger body is discarded": (
        scenarios.plain_and_compressed_responses_alternate,
        "a connection failed",
        (CompressionStream, "encode", "return compressed", "return min(compressed, plain, key=len)"),
    ),
    "compression within a rack": (
        scenarios.follower_shares_the_rack,
        "within a rack",
        (CompressionOffers, "accepts_from", "own.rack != leader.rack", "True"),
    ),
    "compression without a rack": (
        scenarios.follower_has_no_rack,
        "without a rack",
        (CompressionOffers, "accepts_from", "are_racks_known and", ""),
    ),
    "compression for a client": (
        scenarios.client_offers_compression,
        "for a client",
        (FetchHandler, "handle", "if connection.listener.internal", "if True"),
    ),
    "no checksum": (
        scenarios.response_is_damaged,
        "replication stalls",
        (ResponseDecompressor, "decompress", "crc32c(body) != checksum", "False"),
    ),
    "no pause after a failure": (
        scenarios.response_is_damaged,
        "does not pause",
        (CompressionOffers, "pause", "+ PAUSE_AFTER_FAILURE_S", ""),
    ),
}


@pytest.mark.parametrize("name", MUTANTS)
def test_a_scenario_fails_without_its_rule(name, monkeypatch, tmp_path):
    scenario, failure, mutation = MUTANTS[name]
    mutate(monkeypatch, *mutation)
    with pytest.raises(AssertionError, match=failure):
        scenarios.run_compressed(scenario, tmp_path)


def test_unlimited_output_is_noticed(monkeypatch):
    mutate(monkeypatch, ResponseDecompressor, "decompress", "length + 1", "-1")
    with pytest.raises(AssertionError, match="unlimited"):
        assert_output_is_limited()
