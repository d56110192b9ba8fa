"""Runs Apache Kafka's tools in one JVM per test process, because starting a JVM costs far more than a tool's work."""

import atexit
import subprocess
from base64 import b64decode, b64encode
from collections.abc import Sequence
from functools import cache

from tests.real.kafka.java_programs import program_command
from tests.real.kafka.kafka_tools import CONSUMER, PRODUCER, SHARE_CONSUMER
from tests.real.waiting import HANG_TIMEOUT_S

# The console clients read standard input, count records in static fields, or finish their work in shutdown hooks.
NEED_OWN_JVM = frozenset((CONSUMER, PRODUCER, SHARE_CONSUMER))


def run_in_shared_jvm(main_class: str, arguments: Sequence[str]) -> subprocess.CompletedProcess[bytes]:
    """Run a tool and return its exit status and output. Only one thread may call this at a time."""
    words, jvm = [main_class, *arguments], _shared_jvm()
    jvm.stdin.write(b" ".join(b64encode(word.encode()) for word in words) + b"\n")
    jvm.stdin.flush()
    response = jvm.stdout.readline()
    if not response:
        _shared_jvm.cache_clear()
        raise AssertionError(f"{words} hung or stopped the JVM; see the captured standard error")
    status, stdout, stderr = response.removesuffix(b"\n").split(b" ")
    return subprocess.CompletedProcess(words, int(status), b64decode(stdout), b64decode(stderr))


@cache
def _shared_jvm() -> subprocess.Popen[bytes]:
    command = program_command("ToolRunner", f"{HANG_TIMEOUT_S:.0f}")
    jvm = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    atexit.register(_stop, jvm)
    return jvm


def _stop(jvm: subprocess.Popen[bytes]) -> None:
    with jvm:
        jvm.kill()
