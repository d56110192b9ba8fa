"""Entry point for `python -m strandline_cli`, which the supervisor uses to start brokers."""

from __future__ import annotations

from strandline_cli.main import main

main(prog_name="strandline")
