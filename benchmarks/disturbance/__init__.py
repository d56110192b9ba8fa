"""The parts of `experiments.disturbances`.

A *disturbance* is a heavy load on broker 0. The *bystander* is a small, steady client of the same broker, whose latency
shows the effect on other clients. `testbed` measures both. Every client and simulated device has its own process.
"""
