"""Entry point for `python -m strandline_cli`, which the supervisor uses to start brokers."""

from strandline_cli.main import main

main(prog_name="strandline")
