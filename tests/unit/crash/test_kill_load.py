"""The record values of the crash tests identify their record and reveal corruption."""

from tests.checks.history import Key
from tests.crash.kill_load import decode, encode


def test_values_name_their_record_and_any_damage_shows() -> None:
    value = encode(Key("p1.0", 17))
    assert decode(value) == Key("p1.0", 17)
    for damaged in (
        value[:-1],
        value + b"x",
        value[:-1] + b"\0\0",
        b"",
        None,
        b"p1.0:x:",
        b"p1.0:18" + value[7:],
    ):
        assert decode(damaged) is None
