"""What a controller needs from the process that runs it: the operator, `strandline dev` or a drill."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass

from strandline_cluster.access.tenancy import Confinement
from strandline_cluster.stores.store import ClusterStore
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.runtime.broker_probe import Probe


async def _has_no_volumes() -> bool:
    return False


@dataclass(frozen=True, slots=True)
class Hooks:
    """The functions that a controller calls. The defaults suit a process without tenants, metrics or earlier volumes."""

    notify: Callable[[Notice], None]
    """Publishes an Event. It must not block."""
    on_pass: Callable[[float, bool], None] = lambda _duration_s, _failed: None
    """Receives the duration of each pass, and whether the pass failed."""
    open_store: Callable[[str], ClusterStore] | None = None
    """Returns the store of a tenant, which is another namespace that may declare Topics and Users."""
    dismiss: Callable[[str], None] = lambda _namespace: None
    """Receives a namespace that is no longer a tenant."""
    confine: Callable[[Mapping[str, Confinement]], None] = lambda _confinements: None
    """Receives the limits of the tenants' Users in every pass."""
    has_volumes: Callable[[], Awaitable[bool]] = _has_no_volumes
    """Reports whether brokers' volumes exist, which tells a new cluster from one whose store was lost.

    The controller calls it only before the ClusterState is created.
    """
    probe: Probe | None = None
    """Checks a broker whose Lease is overdue. Without it, every broker with an expired Lease counts as dead."""
