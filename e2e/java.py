"""Builds Java programs with their own runtime, for the `/data` directory of a client pod."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest
from tests.real.kafka.kafka_jars import KafkaUnavailableError, ensure_jars

from e2e.environment import ROOT

JAVA_MODULES = (
    "java.base,java.logging,java.management,java.naming,java.security.jgss,java.security.sasl,jdk.crypto.ec,"
    "jdk.unsupported"
)
JARS = (
    "kafka-clients",
    "kafka-streams",
    "slf4j-api",
    "jose4j",
    "jackson-core",
    "jackson-databind",
    "jackson-annot",
)
JAVA = (
    "env", "LD_LIBRARY_PATH=/data/lib",
    "/data/jre/bin/java", "-Xmx256M", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", "/data:/data/*",
    "-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=file:///var/run/kafka/token",
)  # fmt: skip


def build_program(source: Path, folder: Path) -> Path:
    """Return a new directory in `folder` with the program, Kafka's jars and a runtime."""
    try:
        jars = [
            jar
            for jar in ensure_jars(ROOT / "tests/real/kafka/programs/pom.xml").glob("*.jar")
            if jar.name.startswith(JARS)
        ]
    except KafkaUnavailableError as missing:
        pytest.skip(str(missing))
    content = folder / "content"
    content.mkdir()
    for command in (
        ("javac", "-d", content, "-cp", ":".join(map(str, jars)), source),
        ("jlink", "--add-modules", JAVA_MODULES, "--output", content / "jre"),
    ):
        subprocess.run([str(word) for word in command], check=True, timeout=300)
    copy_cpp_runtime(content)
    for jar in jars:
        shutil.copy(jar, content)
    return content


def copy_cpp_runtime(content: Path) -> None:
    """Copy the C++ libraries that the JVM in `content/jre` needs to `content/lib`, because a small image may lack them."""
    linked = subprocess.check_output(["ldd", content / "jre/lib/server/libjvm.so"], text=True, timeout=60)
    (content / "lib").mkdir()
    for library in re.findall(r"=> (/\S+/lib(?:stdc\+\+|gcc_s)\.so\S*)", linked):
        shutil.copy(library, content / "lib")
