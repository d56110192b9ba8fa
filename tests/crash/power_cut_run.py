"""Power cuts on a real file system while the journal is in use: `python -m tests.crash.power_cut_run --rounds 30`.

Each round writes until the journal serves syncs, pauses the volume's device at a random moment, and copies its image.
A broker then starts on the copy, and must have every record that was acknowledged in any round. That broker also
serves the next round. The rings have several sizes, so that some wrap around.

The control starts a broker on a second copy of the last image, from which the journal was removed. Records must be
missing there, or the rounds did not depend on the replay. The run exits with 1 if either check fails.
"""

import argparse
import random
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from tests.crash.journal_rig import Ledger, Machine, await_journal, journal_syncs, rings, tokens
from tests.real.journal_writes import journal_write_path
from tests.real.slow_volume import FILE_SYSTEMS
from tests.real.systems import Strandline

from strandline_broker.log.state.checkpoints import HIGH_WATERMARKS, RECOVERY_POINTS

RING_SIZES_MIB = (1, 4, 16)
MAX_LOAD_S = 3.0


def write_and_cut(machine: Machine, broker: Strandline, ledger: Ledger, rng: random.Random) -> int:
    """Cut the power under load, and return how many syncs the journal had served."""
    with ledger.writing(broker.bootstrap):
        await_journal(broker.http_port, syncs=100)
        time.sleep(rng.uniform(0, MAX_LOAD_S))
        await_journal(broker.http_port)  # The ring is still in use.
        syncs = journal_syncs(broker.http_port)
        time.sleep(rng.uniform(0, 0.05))
        machine.cut_power(broker)
    return syncs


def recover(machine: Machine, broker: Strandline, ledger: Ledger) -> str:
    """Start the broker after a cut, and return a line of the report."""
    ring_count, token_count = len(rings(machine.volume)), len(tokens(machine.volume))
    broker.start()
    missing = ledger.missing(broker.bootstrap)
    line = (
        f"  the copy has {ring_count} ring and {token_count} tokens; "
        f"{len(missing)} of {len(ledger.acknowledged)} acknowledged records are missing"
    )
    if missing or not ring_count or not token_count:
        return f"FINDING{line}: {sorted(missing)[:3]}\n{broker.tail()}"
    return line


def recover_without_replay(machine: Machine, ledger: Ledger) -> str:
    """Remove the journal, start a broker, and return a line of the report."""
    with machine.mounted(), machine.broker() as broker:
        # With its checkpoints, the broker would detect the loss and keep the partitions offline.
        checkpoints = [machine.volume / name for name in (RECOVERY_POINTS, HIGH_WATERMARKS)]
        for path in (*tokens(machine.volume), *rings(machine.volume), *checkpoints):
            path.unlink(missing_ok=True)
        broker.start()
        missing = ledger.missing(broker.bootstrap)
        broker.stop()
    line = f"control: without the replay of the last round, {len(missing)} acknowledged records are missing"
    return line if missing else f"FINDING {line}"


def run(work: Path, file_system: str, rounds: int, seed: int) -> Iterator[str]:
    """Yield the report. A line that starts with FINDING is a failure."""
    rng, ledger, machine = random.Random(seed), Ledger(seed), Machine(work / "machine", file_system)
    yield f"{rounds} power cuts on {file_system}, seed {seed}"
    for number in range(1, rounds + 1):
        # The control needs a large ring, because a broker with a full ring syncs its logs directly.
        ring_mib = max(RING_SIZES_MIB) if number == rounds else rng.choice(RING_SIZES_MIB)
        with machine.mounted(), machine.broker({"journal_bytes": str(ring_mib << 20)}) as broker:
            if number == 1:
                broker.start()
            else:
                yield recover(machine, broker, ledger)
            syncs = write_and_cut(machine, broker, ledger, rng)
        yield f"round {number}: cut after {syncs} syncs through a ring of {ring_mib} MiB"
    control = machine.copy(work / "control")
    with machine.mounted(), machine.broker() as broker:
        yield recover(machine, broker, ledger)
        broker.stop()
    yield recover_without_replay(control, ledger)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=30)
    parser.add_argument("--file-system", choices=FILE_SYSTEMS, default="ext4")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--data-dir", type=Path, help="keep the files in this new directory")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # Unwinding unmounts the volume.
    failed = False
    with tempfile.TemporaryDirectory(prefix="power-cut-") as scratch:
        print(journal_write_path(Path(scratch)))  # noqa: T201 - the report
        for line in run(options.data_dir or Path(scratch), options.file_system, options.rounds, options.seed):
            print(line, flush=True)  # noqa: T201 - the report
            failed = failed or line.startswith("FINDING")
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
