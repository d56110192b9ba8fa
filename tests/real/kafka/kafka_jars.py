"""Downloads the jars of Apache Kafka's server and command-line tools with Maven, and runs their classes.

A pom lists the jars, which are stored in the repository's `.cache/` directory. Maven's own settings choose the source.
"""

import fcntl
import re
import shutil
import subprocess
from collections.abc import Sequence
from functools import cache
from pathlib import Path

KAFKA_VERSION = "4.4.0"
"""The broker that benchmarks and tests compare with, and the Java clients and tools that tests run against Strandline."""
PROTOCOL_VERSION = "4.2.2"
"""The release whose protocol Strandline implements, for the tests that depend on Kafka's internals."""
REPOSITORY = Path(__file__).resolve().parents[3]
TOOLS = Path(__file__).resolve().with_name("pom.xml")
_LOG4J = TOOLS.with_name("log4j2.properties")
_MINIMUM_JAVA = 25
_FETCH_TIMEOUT_S = 900
_JAVAC_OPTIONS = ("-proc:none", "-J-XX:TieredStopAtLevel=1", "-J-XX:+UseSerialGC")


class KafkaUnavailableError(Exception):
    """Apache Kafka cannot run on this machine. The message gives the reason for skipping it."""


def ensure_jars(pom: Path = TOOLS, version: str = KAFKA_VERSION) -> Path:
    """Return the directory with all jars of a pom. The first call downloads them with Maven.

    Raises KafkaUnavailableError if a suitable Java or Maven is missing, or if Maven fails.
    """
    _require_java()
    jars = REPOSITORY / ".cache" / f"{pom.parent.name}-{version}"
    jars.parent.mkdir(exist_ok=True)
    with (jars.parent / "maven.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # tests run in several processes
        return _fetch_jars(pom, jars, version)


def _fetch_jars(pom: Path, jars: Path, version: str) -> Path:
    wanted = pom.read_text()
    if "<parent>" in wanted:
        wanted += (pom.parents[1] / "pom.xml").read_text()
    complete = (
        jars / "complete"
    )  # a copy of the pom, written last, so that an interrupted or outdated download is repeated
    if complete.exists() and complete.read_text() == wanted:
        return jars
    maven = shutil.which("mvn")
    if maven is None:
        raise KafkaUnavailableError(
            "Apache Kafka's jars are fetched with Maven, and there is no mvn on the PATH"
        )
    if jars.exists():
        shutil.rmtree(jars)
    jars.mkdir(parents=True)

    command = [
        maven,
        "-q",
        "-B",
        "-f",
        str(pom),
        f"-Dkafka.version={version}",
        "dependency:copy-dependencies",
        f"-DoutputDirectory={jars}",
        "-DincludeScope=runtime",
    ]

    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=_FETCH_TIMEOUT_S, check=False)
    except subprocess.TimeoutExpired as slow:
        raise KafkaUnavailableError(f"mvn did not finish within {_FETCH_TIMEOUT_S} s") from slow
    if done.returncode != 0:
        raise KafkaUnavailableError(
            f"mvn exited with {done.returncode}: {(done.stdout + done.stderr)[-2000:]}"
        )
    complete.write_text(wanted)
    return jars


@cache
def _require_java() -> None:
    java = shutil.which("java")
    if java is None:
        raise KafkaUnavailableError("Apache Kafka needs Java, and there is no java on the PATH")
    shown = subprocess.run([java, "-version"], capture_output=True, text=True, timeout=60, check=False)
    found = re.search(r'version "(\d+)', shown.stderr + shown.stdout)
    if found is None or int(found.group(1)) < _MINIMUM_JAVA:
        raise KafkaUnavailableError(f"the Java programs need Java {_MINIMUM_JAVA} or newer")


@cache
def compile_program(source: Path, pom: Path = TOOLS, version: str = KAFKA_VERSION) -> None:
    """Put the classes of a program beside the jars that a pom lists. Raises KafkaUnavailableError."""
    javac = shutil.which("javac")
    if javac is None:
        raise KafkaUnavailableError("there is no javac on the PATH")
    jars = ensure_jars(pom, version)
    # Another process may be running the program, so its classes are rewritten only if the source has changed.
    with (jars / f"{source.stem}.compiled").open("a+") as compiled:
        fcntl.flock(compiled, fcntl.LOCK_EX)
        compiled.seek(0)
        if compiled.read() != source.read_text():
            compiled.truncate(0)
            subprocess.run([javac, *_JAVAC_OPTIONS, "-d", jars, "-cp", f"{jars}/*", source], check=True)
            compiled.write(source.read_text())


def java_command(
    main_class: str,
    arguments: Sequence[str],
    *,
    jvm: Sequence[str] = ("-Xmx256M",),
    pom: Path = TOOLS,
    version: str = KAFKA_VERSION,
) -> list[str]:
    """Return a command line for a class in the jars or beside them; the default heap is that of Kafka's tool scripts."""
    jars = ensure_jars(pom, version)

    return [
        "java",
        *jvm,
        f"-Dlog4j2.configurationFile={_LOG4J}",
        "-cp",
        f"{jars}/*:{jars}",
        main_class,
        *arguments,
    ]
