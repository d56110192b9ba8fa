"""Coverage-guided fuzzing: `python -m tests.fuzz.run --seconds 60 [target]...` (needs `pip install atheris`).

Each target has its own process, because the fuzzer exits the process when it finishes. The corpus is kept in
`.cache/fuzz/<target>` for the next run, and a failing input is saved there as `crash-...`. Add such an input to the
target's seeds together with the fix. The exit status is 1 if an input failed.

In a compiled installation, every input runs both compiled and from the working tree's source (`compiled_twin`).
"""

import argparse
import hashlib
import importlib
import logging
import subprocess
import sys
from pathlib import Path

CORPUS = Path(".cache/fuzz")
BROKER_SOURCE = Path(__file__).parents[2] / "broker"
MEMORY_MIB = 1024
INPUT_TIMEOUT_S = 10


def child(name: str, seconds: int, fuzzer_seed: int, *, has_twin: bool) -> None:
    """Fuzz one target in this process; does not return."""
    atheris = importlib.import_module("atheris")  # optional, and without type information

    sys.path.insert(0, str(BROKER_SOURCE))
    with atheris.instrument_imports(
        include=["strandline_broker", "strandline_protocol", "strandline_cluster", "strandline_tiered", "kio"]
    ):
        from tests.fuzz.targets import TARGETS
    from tests.fuzz.compiled_twin import Twin

    logging.disable()  # refusals are logged, and there will be many
    target = next(target for target in TARGETS if target.name == name)
    corpus = CORPUS / name
    corpus.mkdir(parents=True, exist_ok=True)
    for seed in target.seeds:
        (corpus / hashlib.sha1(seed, usedforsecurity=False).hexdigest()).write_bytes(seed)
    options = [
        sys.argv[0],
        str(corpus),
        f"-artifact_prefix={corpus}/",
        f"-max_total_time={seconds}",
        f"-seed={fuzzer_seed}",
        "-max_len=8192",
        f"-rss_limit_mb={MEMORY_MIB}",
        f"-timeout={INPUT_TIMEOUT_S}",
        "-print_final_stats=1",
        "-verbosity=0",
    ]
    atheris.Setup(options, Twin(target).compare if has_twin else target.run)
    atheris.Fuzz()


def main() -> int:
    """Run from the command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--seconds", type=int, default=60, help="per target")
    parser.add_argument("--seed", type=int, default=0, help="of the mutations; 0 lets the fuzzer choose")
    parser.add_argument("--child", metavar="FORM", help=argparse.SUPPRESS)
    parser.add_argument("targets", nargs="*", help="names; all without")
    arguments = parser.parse_args()
    if arguments.child:
        child(arguments.targets[0], arguments.seconds, arguments.seed, has_twin=arguments.child == "compiled")
        return 0
    from tests.fuzz.targets import TARGETS

    from strandline_broker.compiled.form import FORM
    from strandline_protocol.scanner import IS_COMPILED

    names = [target.name for target in TARGETS]
    unknown = set(arguments.targets) - set(names)
    if unknown:
        parser.error(f"no target {', '.join(sorted(unknown))}; there are {', '.join(names)}")
    if not IS_COMPILED and {"scanner", "batch-scanner"} & set(arguments.targets or names):
        parser.error(
            "the targets `scanner` and `batch-scanner` need the compiled scanner; run `make scanner`"
        )
    failed = [
        name for name in arguments.targets or names if not _run(name, arguments.seconds, arguments.seed, FORM)
    ]
    print(f"findings in the {FORM} form: {', '.join(failed) or 'none'}")  # noqa: T201 - what this program is for
    return 1 if failed else 0


def _run(name: str, seconds: int, seed: int, form: str) -> bool:
    options = [f"--child={form}", f"--seconds={seconds}", f"--seed={seed}"]
    command = [sys.executable, "-m", "tests.fuzz.run", *options, name]
    done = subprocess.run(command, capture_output=True, text=True, check=False, errors="replace")
    output = (done.stderr + done.stdout).splitlines()
    runs = next((line.split()[-1] for line in output if "number_of_executed_units" in line), "?")
    print(f"{name}: {'ok' if done.returncode == 0 else 'FINDING'}, {runs} inputs", flush=True)  # noqa: T201
    if done.returncode != 0:
        told = [line for line in output if not line.startswith(("INFO:", "WARNING:", "stat::"))]
        print("\n".join(told[-60:]))  # noqa: T201
    return done.returncode == 0


if __name__ == "__main__":
    sys.exit(main())
