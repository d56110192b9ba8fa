"""Which batches of a Fetch response a reader trusts."""

import pytest

from strandline_broker.errors import DecodeError
from strandline_broker.wire.batch import Record, build_batch
from strandline_cli.reading.batches import intact_batches

HIGH_WATERMARK = 10


def batches(*offsets):
    return b"".join(build_batch([Record(timestamp=1, value=b"v")], base_offset=offset) for offset in offsets)


@pytest.mark.parametrize(
    ("response", "trusted"),
    [
        pytest.param(b"", [], id="empty"),
        pytest.param(batches(2, 3)[:-1], [2], id="cut off"),
        pytest.param(batches(2, 3) + bytes(100), [2, 3], id="zeroed page"),
        pytest.param(batches(2, 5, 6), [2, 5, 6], id="confirmed gap"),
        pytest.param(batches(2, 5), [2], id="unconfirmed gap"),
        pytest.param(batches(1, 5), [1, 5], id="only wanted batch after a gap"),
        pytest.param(batches(2, 7, 8, 9), [2, 7], id="beyond the wanted offsets"),
        pytest.param(batches(2, 9, 4), [2], id="contradicted gap"),
    ],
)
def test_trusted_batches(response, trusted):
    assert intact_batches(response, range(2, 8), HIGH_WATERMARK) == batches(*trusted)


@pytest.mark.parametrize("offsets", [[3, 3], [1, 3, 3], [HIGH_WATERMARK], [-2]])
def test_a_wrong_offset_of_the_first_wanted_batch_is_an_error(offsets):
    with pytest.raises(DecodeError):
        intact_batches(batches(*offsets), range(2, 8), HIGH_WATERMARK)
