"""Small interfaces to the outside world: clock, randomness, threads, disk and network.

The simulator substitutes its own implementations, so it runs the production code unchanged.
"""
