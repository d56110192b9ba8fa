"""Incremental decisions, chained as the controller chains them."""

from strandline_operator.controller.decisions import DecisionCache, decide


class Decider:
    def __init__(self):
        self.cache = DecisionCache()

    def decide(self, world):
        decision = decide(world, self.cache)
        self.cache = decision.cache
        world.inventory.clear_changes()
        return decision
