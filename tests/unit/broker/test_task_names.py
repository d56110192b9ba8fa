"""The names of background tasks, which label a metric."""

from strandline_broker.replica.fetcher import LeaderFetcher
from strandline_broker.tasks import name_of


def test_a_method_of_a_hot_module_has_the_same_name_in_both_forms() -> None:
    assert name_of(LeaderFetcher.run) == "LeaderFetcher.run"  # type: ignore[arg-type] # unbound
