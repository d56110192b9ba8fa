"""Tails: the new records and offsets that the brokers store between restore points. See docs/design/tails.md.

The writer runs `writer`, `keeper`, `throttle`, `live_chain`, `attempt`, `announcer` and `collection`. Every leader runs
`part`, `pieces` and `age_limit`. Both use `leaders`.
"""
