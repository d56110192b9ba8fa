"""The static configuration of a broker: its settings and its listeners, parsed and validated."""
