"""Each restart gives a broker a new address, while peers and clients still resolve its name to the old one."""

import random
from typing import TYPE_CHECKING

from tests.simulation.combined.feature import Draft, Feature, World

from strandline_cluster.model import lease

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.harness.mutation.patching import Patch
    from tests.simulation.combined.checks import Finding

DNS_TTL = "DNS_TTL_S"
PINNED_PEERS = "PINNED_PEERS"


class Addresses(Feature):
    """Adds the caches to the restarts that other steps cause. The TTL and the product's waits are shortened alike."""

    counts = ("connections to old addresses",)

    def __init__(self, world: World) -> None:
        super().__init__(world)
        constants = world.schedule.constants
        if DNS_TTL in constants:
            world.cluster.use_pods(constants[DNS_TTL], pins_peers=bool(constants.get(PINNED_PEERS)))

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Give a third of the schedules a DNS cache. In half of those, peers connect by address."""
        if rng.random() < 1 / 3:
            draft.constants |= {DNS_TTL: rng.choice((1.0, 3.0)), PINNED_PEERS: rng.randrange(2)}

    def patches(self) -> list[Patch]:
        """Let leaders wait as long for a new address as the controller does."""
        return [(lease, "ADDRESS_WAIT_S", self.world.cluster.address_wait_s)]

    def faults_ended(self) -> None:
        """Empty the caches, because the checks of the recovery have deadlines."""
        network = self.world.cluster.network
        network.names.ttl_s = 0.0
        self.journal.count("connections to old addresses", network.stale_connects)

    def pending(self) -> Iterator[Finding]:
        """Wait until no address is new."""
        controller = self.world.cluster.controllers[0].controller
        if controller is not None and controller.new_addresses():
            yield "stuck", f"the controller still waits for the addresses of {controller.new_addresses()}"
