"""Runs one measurement, and prints its result. `start` needs root."""

import argparse
import os
import tempfile
from pathlib import Path

from benchmarks.age import healing, loads, long_chain, restore, start

_MEASUREMENTS = {
    "restore": restore.measure,
    "chain": long_chain.measure,
    "start": start.measure,
    "healing": healing.measure,
    "loads": loads.measure,
}


def main() -> None:
    """Run the measurement that the command line names."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.age", description=__doc__)
    parser.add_argument("measurement", choices=_MEASUREMENTS)
    parser.add_argument("--partitions", type=int, help=f"for `restore`; default: {restore.PARTITIONS}")
    parser.add_argument(
        "--objects", type=int, help=f"for `restore`: in each partition; default: {restore.OBJECTS}"
    )
    parser.add_argument(
        "--tail-minutes",
        type=int,
        help="for `restore`: add tails, with a record of 1 KB a minute in each partition",
    )
    options = vars(parser.parse_args())
    measure = _MEASUREMENTS[options.pop("measurement")]
    sizes = {name: value for name, value in options.items() if value is not None}
    if sizes and measure is not restore.measure:
        parser.error("only `restore` has --partitions, --objects and --tail-minutes")
    with tempfile.TemporaryDirectory(prefix="bench-") as directory:
        measure(Path(directory), **sizes)
    print(f"load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")


if __name__ == "__main__":
    main()
