"""Summarize and plot a recording of the soak test."""

import argparse
import importlib.util
import sys
from pathlib import Path

from e2e.soak.recording import RECORDINGS, Recording
from e2e.soak.summary import print_summary


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m e2e.soak", description=__doc__)
    parser.add_argument("folder", nargs="?", type=Path, help=f"default: the newest in {RECORDINGS}")
    folder = parser.parse_args().folder or max(RECORDINGS.glob("*"), default=RECORDINGS)
    try:
        recording = Recording(folder)
    except LookupError as error:
        sys.exit(f"{error}; name the folder that the test printed")
    operations = recording.read_operations()
    print_summary(recording, operations)
    if importlib.util.find_spec("matplotlib") is None:
        sys.exit(f"the plots need matplotlib: {sys.executable} -m pip install matplotlib")
    from e2e.soak.plots import draw_pages

    print(*draw_pages(recording, operations), sep="\n")


if __name__ == "__main__":
    main()
