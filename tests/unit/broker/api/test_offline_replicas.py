"""Which replicas are reported to clients as offline."""

import pytest
from tests.harness.api.support import led

from strandline_broker.api.brokers import offline_replicas


@pytest.mark.parametrize(
    ("leader", "isr", "reachable", "silent", "offline"),
    [
        (0, (0, 1, 2), {0, 1, 2}, set(), []),
        (0, (0, 1, 2), {0, 1}, set(), [2]),
        (0, (0, 1), {0, 1, 2}, {2}, [2]),
        (0, (0, 1, 2), {0, 1, 2}, {0, 1, 2}, []),
        (-1, (0,), {0, 1, 2}, {0}, [0]),
        (-1, (0,), {0, 1, 2}, set(), []),
    ],
)
def test_offline_replicas(
    leader: int, isr: tuple[int, ...], reachable: set[int], silent: set[int], offline: list[int]
) -> None:
    assert offline_replicas(led(0, 1, 2, leader=leader, isr=isr), reachable, silent) == offline
