"""Consumer groups (KIP-848). Start with `heartbeat`, which describes the protocol."""
