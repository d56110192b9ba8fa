"""Durations and times in manifests."""

import pytest

from strandline_cluster.validation.quantity import format_time, parse_duration_ms, parse_time_ms


@pytest.mark.parametrize(
    ("text", "ms"),
    [
        ("24h", 86_400_000),
        ("90m", 5_400_000),
        ("1h30m", 5_400_000),
        ("7d", 604_800_000),
        ("0s", 0),
        ("5ms", 5),
    ],
)
def test_durations(text: str, ms: int) -> None:
    assert parse_duration_ms(text) == ms


@pytest.mark.parametrize("text", ["", "24", "h", "1 h", "-1h", "1h ", "1.5h", "1w"])
def test_bad_durations(text: str) -> None:
    with pytest.raises(ValueError, match="not a duration"):
        parse_duration_ms(text)


def test_times_round_trip() -> None:
    assert parse_time_ms(format_time(1_700_000_000_000)) == 1_700_000_000_000


@pytest.mark.parametrize("ms", [parse_duration_ms("999999d999999d999999d"), 2**63 - 1])
def test_a_time_after_the_year_9999_becomes_its_last_second(ms):
    assert format_time(ms) == "9999-12-31T23:59:59Z"
