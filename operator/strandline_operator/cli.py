"""Keeps `strandline_operator.cli:main` and `python -m strandline_operator.cli` working. The code is in `strandline_cli`."""

from __future__ import annotations

from strandline_cli.main import main

__all__ = ["main"]

if __name__ == "__main__":
    main(prog_name="strandline")
