"""Entry point for `python -m strandline_operator.cli`, which the supervisor uses to start brokers."""

from __future__ import annotations

from strandline_operator.cli import main

main(prog_name="strandline")
