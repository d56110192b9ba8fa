"""Holds the inputs of the controller's decisions that are not in the cluster store.

The pollers, the Users' controller and the *platform* (the Kubernetes reconciler, or `strandline dev`) each observe
something that the controller cannot read itself. They pass their latest observation to a `set_` method. If the
observation can change a decision, the method requests a pass. The pass copies the fields into its `World`, the snapshot
from which it decides.
"""

from collections.abc import Callable, Collection, Mapping
from typing import Any, NamedTuple
from uuid import UUID

from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.reports.risks import Risk
from strandline_operator.controller.brokers.load_history import Measurements
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.status.crd_gaps import CrdGaps
from strandline_operator.controller.status.health import Health
from strandline_operator.controller.status.topic_sizes import TopicProblems, TopicSizes
from strandline_operator.controller.world import RecordCheck

_APPLYING = Problem(Reason.APPLYING, "applying the spec to the brokers", Effect.CHANGING)


class Platform(NamedTuple):
    """What the platform contributes to the Cluster's status."""

    bootstrap: str = ""
    """The address at which clients first connect. Empty until the platform has been observed."""
    problems: tuple[Problem, ...] = ()
    """The problems of the brokers' processes, and of the platform's other objects."""
    listeners: tuple[Mapping[str, Any], ...] = ()
    image: str = ""
    bootstrap_ready: bool = True
    """Whether the bootstrap address leads to a broker."""
    default_authorization: bool = False
    """Whether the brokers' settings enforce ACLs while `spec.authorization` is unset."""
    risks: tuple[Risk, ...] = ()


class Reports:
    """The latest reports to one controller. Only the methods of this class change the fields."""

    def __init__(self, request_pass: Callable[[], None]) -> None:
        self._request_pass = request_pass
        self.platform = Platform()
        # Why the generated administrator cannot authenticate, from the Users' controller.
        self.administrator_problems: tuple[Problem, ...] = ()
        # The brokers that have a process or will get one. None until the platform reports them.
        self.present: frozenset[int] | None = None
        # The topics' sizes and their problems with tiered records, from `tier_poller`.
        self.sizes: TopicSizes = {}
        self.tier_problems: TopicProblems = {}
        # How many bytes of new replicas each broker admits, by broker id.
        self.free_bytes: Mapping[int, int] = {}
        # The brokers' loads, from `tier_poller`.
        self.measurements = Measurements()
        # The brokers' own reports of problems, from `health_poller`.
        self.health = Health()
        # The kinds and fields that the API server's CRDs lack.
        self.crd_gaps = CrdGaps()
        # Whether the topics that block an undelete have had records, by topic id.
        self.record_checks: Mapping[UUID, RecordCheck] = {}
        # The last report of the Users' controller. It has at most one entry, whose key is the era of the report. An era
        # identifies one recovery from a backup, so a report from an earlier recovery is never used for a later one.
        self._user_differences: dict[int, tuple[str, ...] | None] = {}

    def set_platform(
        self,
        bootstrap: str,
        problems: tuple[Problem, ...],
        listeners: tuple[Mapping[str, Any], ...] = (),
        image: str = "",
        bootstrap_ready: bool = True,
        *,
        default_authorization: bool = False,
        risks: tuple[Risk, ...] = (),
    ) -> None:
        """Set the addresses, the image and the problems of the brokers' processes for the Cluster's status."""
        self._replace_platform(
            Platform(bootstrap, problems, listeners, image, bootstrap_ready, default_authorization, risks)
        )

    def set_platform_error(self, problem: Problem) -> None:
        """Report why the platform cannot be read or changed. The last known addresses stay."""
        self._replace_platform(self.platform._replace(problems=(problem,)))

    def mark_platform_outdated(self) -> None:
        """Show the Cluster as reconciling until the next `set_platform`, because the spec has changed."""
        if _APPLYING not in self.platform.problems:
            self._replace_platform(self.platform._replace(problems=(*self.platform.problems, _APPLYING)))

    def _replace_platform(self, platform: Platform) -> None:
        if platform != self.platform:
            self.platform = platform
            self._request_pass()

    def set_administrator_problem(self, problem: Problem | None) -> None:
        """Set why the generated administrator cannot authenticate, or None."""
        problems = () if problem is None else (problem,)
        if problems != self.administrator_problems:
            self.administrator_problems = problems
            self._request_pass()

    def set_present(self, broker_ids: Collection[int]) -> None:
        """Set the brokers that have a process or will get one. The stored state of other removed brokers may be deleted."""
        present = frozenset(broker_ids)
        if present != self.present:
            self.present = present
            self._request_pass()

    def forget_present(self) -> None:
        """Discard `present` when the set of leaving brokers changes, because a broker may have been restarted since."""
        self.present = None

    def set_sizes(self, sizes: TopicSizes, problems: TopicProblems, free_bytes: Mapping[int, int]) -> None:
        """Set the topics' sizes and problems for statuses, and the brokers' free bytes for plans."""
        self.free_bytes = free_bytes
        if sizes != self.sizes or problems != self.tier_problems:
            self.sizes = sizes
            self.tier_problems = problems
            self._request_pass()

    def set_measurements(self, measurements: Measurements) -> None:
        """Set the measured loads and sizes for plans, and the findings that need a decision."""
        if measurements.overloaded or measurements.hot != self.measurements.hot:
            self._request_pass()
        self.measurements = measurements

    def set_health(self, health: Health) -> None:
        """Set the brokers' problems, repairs and scrubs for statuses."""
        if health != self.health:
            self.health = health
            self._request_pass()

    def set_crd_gaps(self, gaps: CrdGaps) -> None:
        """Set what the API server's CRDs lack."""
        if gaps != self.crd_gaps:
            self.crd_gaps = gaps
            self._request_pass()

    def set_record_checks(self, checks: Mapping[UUID, RecordCheck]) -> None:
        """Set whether the topics that block an undelete have had records."""
        if checks != self.record_checks:
            self.record_checks = checks
            self._request_pass()

    def set_user_differences(self, era: int, differences: tuple[str, ...] | None) -> None:
        """Set the changes to Users' access that the hold of an era keeps back (see `rollback.user_hold`).

        An empty tuple means that there are none. None means that not all Users have been compared yet.
        """
        if self._user_differences != {era: differences}:
            self._user_differences = {era: differences}
            self._request_pass()

    def user_differences(self, era: int) -> tuple[str, ...] | None:
        """Return what the Users would change after the hold of an era, or None if they were not compared in that era."""
        return self._user_differences.get(era)
