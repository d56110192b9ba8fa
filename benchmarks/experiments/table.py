"""The cost of writing a topic to an Iceberg table. `python -m benchmarks.table` records it."""

from benchmarks.experiment import Experiment, Row

RECORDS = 100_000
COMMITS = 5_000
WINDOW = 32
"""The commits of which a mean is taken. Manifests are merged about every 16 commits."""

EXPERIMENT = Experiment(
    name="table",
    title="Iceberg tables",
    method=(
        f"`strandline table run --once` writes {RECORDS:,} of the records above to a new table in a SQLite catalog, and "
        "then ten times as many to another one. `strandline export` writes the same records to a file. All figures "
        "include the start of the command and the decoding process. The peak memory is the sum of the processes' peaks."
    ),
    rows=(
        Row("ratio", "CPU of the table, relative to the export", "ratio"),
        Row("tenfold_ratio", "the same for ten times the records", "ratio"),
        Row("tenfold_per_s", "the table with ten times the records", "records per CPU second"),
        Row("table_mb", "peak memory of the writer", "MB"),
        Row("tenfold_mb", "the same for ten times the records", "MB"),
    ),
)
COMMIT_EXPERIMENT = Experiment(
    name="table_commits",
    title="Commits of an Iceberg table",
    method=(
        f"The writer commits one row {COMMITS:,} times to a SQLite catalog, without a broker, with the checkpoint of four "
        f"partitions. Each figure is the mean CPU time of {WINDOW} commits, including their data files and the expiry of "
        "old snapshots."
    ),
    rows=(
        Row("early_ms", "around the hundredth commit", "ms"),
        Row("late_ms", f"after {COMMITS:,} commits", "ms"),
        Row("ratio", "the later cost, relative to the earlier", "ratio"),
    ),
)
