"""Iceberg's Java library from Maven: the REST catalog of its tests, an engine that reads and maintains tables, and Spark.

All raise `tests.real.kafka.kafka_jars.KafkaUnavailableError` if Java, Maven or the jars are missing.
"""

import contextlib
import subprocess
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from tests.real.kafka.kafka_jars import compile_program, java_command

ICEBERG_NEWEST = Path(__file__).with_name("iceberg") / "pom.xml"
ICEBERG_1_9 = ICEBERG_NEWEST.parent / "iceberg-1.9" / "pom.xml"
_SPARK = ICEBERG_NEWEST.parent / "spark" / "pom.xml"
_OPENED_FOR_SPARK = (
    "java.lang.invoke",
    "java.net",
    "java.nio",
    "java.util",
    "sun.nio.ch",
    "sun.util.calendar",
)
_JVM_OPTIONS = (
    "-Xmx1G",
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-Daws.disableEc2Metadata=true",
    # Without this option, Netty avoids Unsafe on Java 25, and Spark then cannot read a table through Arrow.
    "--sun-misc-unsafe-memory-access=allow",
    "--enable-native-access=ALL-UNNAMED",
    *(f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in _OPENED_FOR_SPARK),
)
_S3_FILE_IO = {"io-impl": "org.apache.iceberg.aws.s3.S3FileIO", "s3.path-style-access": "true"}


class S3Settings(NamedTuple):
    """An S3 server with explicit keys, so that no client looks for credentials elsewhere."""

    endpoint: str
    access_key: str
    secret_key: str
    region: str = "us-east-1"

    def properties(self) -> dict[str, str]:
        """Return the catalog properties, which pyiceberg and the Java library both understand."""
        return {
            "s3.endpoint": self.endpoint,
            "s3.access-key-id": self.access_key,
            "s3.secret-access-key": self.secret_key,
            "client.region": self.region,
        }


@contextlib.contextmanager
def _java(main_class: str, *arguments: str, pom: Path = ICEBERG_NEWEST) -> Iterator[subprocess.Popen[str]]:
    compile_program(ICEBERG_NEWEST.with_name(f"{main_class}.java"), pom)
    command = java_command(main_class, arguments, jvm=_JVM_OPTIONS, pom=pom)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def rest_catalog(
    folder: Path, warehouse: str, s3: S3Settings, host: str = "127.0.0.1", port: int = 0
) -> Iterator[dict[str, str]]:
    """Run a REST catalog without authentication, and yield the catalog properties for a writer.

    `warehouse` is a URL such as `s3://lake/tables`, whose bucket must exist. The catalog's database is in `folder`.
    """
    backend = {"uri": f"jdbc:sqlite:{folder}/rest-catalog.db", "warehouse": warehouse, "clients": "1"}
    properties = backend | _S3_FILE_IO | s3.properties()
    with _java(
        "RestCatalog", host, str(port), *(f"{name}={value}" for name, value in properties.items())
    ) as process:
        bound_port = process.stdout.readline().strip()
        assert bound_port, "the REST catalog did not start"
        yield {"type": "rest", "uri": f"http://{host}:{bound_port}", **s3.properties()}


class OutsideEngine:
    """One JVM for many commands. tests/real/servers/iceberg/OutsideEngine.java has the commands."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def open(self, properties: Mapping[str, str]) -> None:
        """Use the catalog that a writer reaches with these properties."""
        if properties["uri"].startswith("sqlite:"):
            uri = properties["uri"].replace("sqlite:///", "jdbc:sqlite:")
            properties = {**properties, "type": "jdbc", "uri": uri}
        else:
            properties = {**properties, **_S3_FILE_IO}
        self.run("open", *(f"{name}={value}" for name, value in properties.items()))

    def run(self, *words: object) -> list[str]:
        """Run a command, and return its lines."""
        print(*words, file=self._process.stdin, flush=True)
        lines = []
        for line in self._process.stdout:
            if line == "done\n":
                return lines
            lines.append(line.removesuffix("\n"))
        raise AssertionError(f"the Java program failed at the command {words[0]}")


@contextlib.contextmanager
def outside_engine(pom: Path = ICEBERG_NEWEST) -> Iterator[OutsideEngine]:
    """Yield an engine. Call its `open` before any command on a table."""
    with _java("OutsideEngine", pom=pom) as process:
        yield OutsideEngine(process)


@contextlib.contextmanager
def spark(folder: Path) -> Iterator[Callable[[str], list[str]]]:
    """Yield a function that runs one line of Spark SQL. Spark uses the SQLite catalog `lake` in `folder`."""
    lake = "spark.sql.catalog.lake"
    settings = {
        "spark.driver.host": "127.0.0.1",
        "spark.ui.enabled": "false",
        "spark.local.dir": folder,
        "spark.sql.warehouse.dir": folder / "spark",
        "spark.sql.shuffle.partitions": "1",
        "spark.sql.extensions": "org.apache.iceberg.spark.extensions.IcebergSparkSessionExtensions",
        lake: "org.apache.iceberg.spark.SparkCatalog",
        f"{lake}.type": "jdbc",
        f"{lake}.uri": f"jdbc:sqlite:{folder}/catalog.db",
        f"{lake}.warehouse": folder / "warehouse",
        f"{lake}.clients": "1",
        f"{lake}.cache-enabled": "false",
    }
    with _java("SparkSql", *(f"{name}={value}" for name, value in settings.items()), pom=_SPARK) as process:
        yield OutsideEngine(process).run
