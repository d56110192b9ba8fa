"""The cost of reading a topic as Arrow and of exporting it. `python -m benchmarks.export` records it."""

from benchmarks.experiment import Experiment, Row

PARTITIONS = 4
RECORDS = 400_000
BATCH_RECORDS = 500

EXPERIMENT = Experiment(
    name="export",
    title="Arrow and Parquet",
    method=(
        f"`strandline.read` and a confluent-kafka loop build the same Arrow table from {RECORDS:,} records in "
        f"{PARTITIONS} partitions. Each record has a key, a header and a nested value of about 250 bytes as JSON, in LZ4 "
        f"batches of up to {BATCH_RECORDS}. The CPU time includes all threads and the decoding process, but no imports "
        "in the reading process. `strandline export` then writes these records, and ten times as many, to Parquet. "
        "Its figures include the start of the command, except in the two ratios of time."
    ),
    rows=(
        Row("read_per_s", "`strandline.read`", "records per CPU second"),
        Row("loop_per_s", "confluent-kafka loop", "records per CPU second"),
        Row("ratio", "CPU of `read`, relative to the loop", "ratio"),
        Row("ratio_with_broker", "the same, with the broker's CPU on both sides", "ratio"),
        Row("export_cpu_s", "CPU of the export", "s"),
        Row("export_mb", "peak memory of the export", "MB"),
        Row("tenfold_cpu_ratio", "CPU for ten times the records", "ratio"),
        Row("tenfold_time_ratio", "time for ten times the records", "ratio"),
        Row("tenfold_mb", "peak memory for ten times the records", "MB"),
    ),
)
