"""How a leader changes the bucket: a pure state machine (`machine`), and the execution of its effects."""
