"""The main classes of Apache Kafka's command-line tools, and how to start one quickly.

A tool spends most of its CPU time loading classes and compiling code that runs once. The JVM therefore uses only its fast
compiler, and the first run of each tool writes a class data archive that later runs map into memory.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import pytest
from tests.real.kafka.kafka_jars import KafkaUnavailableError, ensure_jars, java_command

TOOLS = "org.apache.kafka.tools"
ACLS = f"{TOOLS}.AclCommand"
CONFIGS = f"{TOOLS}.ConfigCommand"
CONSUMER = f"{TOOLS}.consumer.ConsoleConsumer"
CONSUMER_GROUPS = f"{TOOLS}.consumer.group.ConsumerGroupCommand"
DELETE_RECORDS = f"{TOOLS}.DeleteRecordsCommand"
DUMP_LOG = f"{TOOLS}.DumpLogSegments"
ELECTION = f"{TOOLS}.LeaderElectionCommand"
FEATURES = f"{TOOLS}.FeatureCommand"
GROUPS = f"{TOOLS}.GroupsCommand"
LOG_DIRS = f"{TOOLS}.LogDirsCommand"
OFFSETS = f"{TOOLS}.GetOffsetShell"
PRODUCER = f"{TOOLS}.ConsoleProducer"
REASSIGN = f"{TOOLS}.reassign.ReassignPartitionsCommand"
SHARE_CONSUMER = f"{TOOLS}.consumer.ConsoleShareConsumer"
SHARE_GROUPS = f"{TOOLS}.consumer.group.ShareGroupCommand"
TOPICS = f"{TOOLS}.TopicCommand"
TRANSACTIONS = f"{TOOLS}.TransactionsCommand"

# The JVM logs to standard output, which the tests parse, so its log is disabled.
JVM_OPTIONS = (
    "-Xmx256M",
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-XX:-UsePerfData",
    "-Xlog:disable",
)


@contextmanager
def tool_command(main_class: str, arguments: Sequence[str]) -> Iterator[list[str]]:
    """Yield the command line of a tool, which the caller runs inside the block. Skip the test without Java or Maven."""
    try:
        archive = ensure_jars() / f"{main_class}.jsa"
    except KafkaUnavailableError as missing:
        pytest.skip(str(missing))
    if archive.exists():
        yield java_command(
            main_class,
            arguments,
            jvm=(*JVM_OPTIONS, f"-XX:SharedArchiveFile={archive}"),
        )
        return
    # Other test processes must not map an incomplete archive.
    partial = archive.with_suffix(f".{os.getpid()}.partial")
    try:
        yield java_command(
            main_class,
            arguments,
            jvm=(*JVM_OPTIONS, f"-XX:ArchiveClassesAtExit={partial}"),
        )
        if partial.exists():
            partial.replace(archive)
    finally:
        partial.unlink(missing_ok=True)
