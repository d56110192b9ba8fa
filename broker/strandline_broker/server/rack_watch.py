"""Reports the racks in `rack_subnets` that no broker has. A misspelled rack would otherwise show only on the bill."""

from typing import TYPE_CHECKING, Final

from strandline_broker.problems import Kind, Problems
from strandline_cluster.reports.wording import first_names
from strandline_cluster.settings.rack_subnets import NO_RACK, parse_rack_subnets

if TYPE_CHECKING:
    from strandline_cluster.views.view import ClusterView

CHECK_INTERVAL_S: Final = 10.0
_RACK_WAIT_S: Final = 120.0
"""How long a new pod may lack its rack, which passes through the operator and the kubelet. A drain may restart the
operator together with the broker."""


class RackWatch:
    """Keeps the problem `UnknownRack` up to date."""

    def __init__(self, rack_subnets: str, view: ClusterView, problems: Problems) -> None:
        self._subnet_racks = set(parse_rack_subnets(rack_subnets).values()) - {NO_RACK}
        self._view = view
        self._problems = problems

    async def check(self) -> None:
        """Compare the setting with the Leases. A broker that is down keeps its rack there."""
        cluster, leases = self._view.cluster, self._view.leases
        broker_racks = {lease.rack for lease in leases.values() if lease.rack}
        unknown_racks = sorted(self._subnet_racks - broker_racks)
        awaits_new_broker = cluster is not None and len(leases) < cluster.replicas
        awaits_rack = any(
            lease.address and not lease.rack and lease.held_for_s < _RACK_WAIT_S for lease in leases.values()
        )
        if not unknown_racks:
            self._problems.clear(Kind.UNKNOWN_RACK)
        elif not awaits_new_broker and not awaits_rack:
            actual = f"are in {first_names(sorted(broker_racks))}" if broker_racks else "have no racks"
            cause = f"rack_subnets names {first_names(unknown_racks)}, but the brokers {actual}"
            self._problems.report(Kind.UNKNOWN_RACK, cause)
