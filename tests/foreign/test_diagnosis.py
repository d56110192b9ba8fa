"""`groups describe` is right about Kafka Streams and Kafka Connect with their default settings.

Streams commits every 30 seconds and a sink every 60, so a diagnosis takes minutes. All eight groups therefore run at once,
and are described every few seconds. Both loops come from a poison record: Streams replaces its thread, which gets another
client id, and the test restarts the failed task of the sink, as an operator for Connect would.
"""

import contextlib
import json
import threading
import time
import urllib.error
import urllib.request
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Producer
from tests.foreign.cluster import Cluster, show
from tests.foreign.integrations import wait_while_running
from tests.harness.cli.commands import strandline
from tests.real.kafka.java_programs import JavaProgram
from tests.real.ports import reserve_ports
from tests.real.systems import Kafka

pytestmark = pytest.mark.foreign
FRAMEWORKS = ("streams", "connect")
EXPECTED = {"healthy": [], "backlog": [], "stuck": ["StuckPartition"], "loop": ["RepeatedRebalances"]}
# A failed thread of Streams stays in its group, so the next rebalance waits 45 s for that member's session to expire.
SIDE_EFFECTS = {("streams", "loop"): ["StuckRebalance"]}
BACKLOG_RECORDS = 100_000
MAX_RECORDS_PER_SECOND = 100
DEADLINE_S = 420
History = dict[tuple[str, str], list[dict[str, Any]]]
"""The descriptions of each group by framework and case, oldest first."""


def worker_settings(cluster: Cluster, folder: Path, url: str) -> dict[str, str]:
    converter = "org.apache.kafka.connect.storage.StringConverter"
    return {
        "bootstrap.servers": cluster.bootstrap,
        "listeners": url,
        "key.converter": converter,
        "value.converter": converter,
        "offset.storage.file.filename": str(folder / "offsets"),
    }


def request(url: str, body: dict[str, Any] | None = None) -> None:
    data = None if body is None else json.dumps(body).encode()
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    opener.open(urllib.request.Request(url, data, {"Content-Type": "application/json"}), timeout=60).close()


def is_ready(url: str) -> bool:
    try:
        request(f"{url}/health")
    except urllib.error.HTTPError as response:
        response.close()
        return False
    except OSError:
        return False
    return True


@contextlib.contextmanager
def feeding(cluster: Cluster, topics: dict[str, str]) -> Iterator[Producer]:
    """Write the backlog and the poison record, and then keep writing to all partitions."""
    producer, stop = Producer({"bootstrap.servers": cluster.bootstrap}), threading.Event()
    for number in range(BACKLOG_RECORDS):
        producer.produce(topics["backlog"], b"work", partition=number % 2)
    assert producer.flush(60) == 0
    producer.produce(topics["loop"], b"fail", partition=0)

    def feed() -> None:
        while not stop.wait(0.5):
            for topic in topics.values():
                for partition in range(2):
                    producer.produce(topic, b"work", partition=partition)
            producer.poll(0)

    with ThreadPoolExecutor(1) as pool:
        feeder = pool.submit(feed)
        try:
            yield producer
        finally:
            stop.set()
        feeder.result()


def reasons(description: dict[str, Any]) -> list[str]:
    return [finding["reason"] for finding in description["diagnosis"]["findings"]]


def causes(history: History, framework: str, case: str) -> list[list[str]]:
    """Return the reasons in each description of a group, without the expected side effects."""
    side_effects = SIDE_EFFECTS.get((framework, case), [])
    return [
        [reason for reason in reasons(description) if reason not in side_effects]
        for description in history[framework, case]
    ]


def observe(cluster: Cluster, topics: dict[str, str], history: History) -> None:
    items = json.loads(strandline("groups", "describe", "-o", "json", "--server", cluster.bootstrap))["items"]
    by_name = {item["group"]: item for item in items}
    for framework in FRAMEWORKS:
        for case, topic in topics.items():
            if description := by_name.get(f"{framework}-{topic}"):
                history[framework, case].append(description)
                show(f"{time.strftime('%X')} {framework} {case}: {description['diagnosis']}")


def has_all_findings(history: History) -> bool:
    troubled = [causes(history, framework, case) for framework in FRAMEWORKS for case in ("stuck", "loop")]
    return all(series and series[-1] for series in troubled)


def run_consumers(cluster: Cluster, folder: Path) -> History:
    url = f"http://127.0.0.1:{reserve_ports()}"
    topics = {case: cluster.new_topic(partitions=2) for case in EXPECTED}
    program = JavaProgram(
        folder, "TroubledConsumers", worker_settings(cluster, folder, url), *topics.values()
    )
    observed: History = defaultdict(list)
    with feeding(cluster, topics) as producer, program:
        wait_while_running(program, lambda: is_ready(url))
        for topic in topics.values():
            config = {"connector.class": "TroubledConsumers$Sink", "topics": topic}
            request(f"{url}/connectors", {"name": topic, "config": config})
        deadline = time.monotonic() + DEADLINE_S
        while not has_all_findings(observed) and time.monotonic() < deadline:
            program.run_for(8)
            request(f"{url}/connectors/{topics['loop']}/restart?includeTasks=true&onlyFailed=true", {})
            observe(cluster, topics, observed)
            # A group that hangs before its first commit cannot be told from one that never commits.
            if any(description["lastCommitAgeMs"] for description in observed["streams", "stuck"]):
                producer.produce(topics["stuck"], b"hang", partition=0)
        show(str(topics))
        for command in ("list", "describe"):
            show(strandline("groups", command, "--server", cluster.bootstrap))
    return observed


def test_each_cause_is_found_and_no_other_is_ever_named(cluster: Cluster, tmp_path: Path) -> None:
    if isinstance(cluster.broker, Kafka):
        pytest.skip("Kafka does not measure the progress of groups")
    history = run_consumers(cluster, tmp_path)
    for framework in FRAMEWORKS:
        last = {case: history[framework, case][-1] for case in EXPECTED}
        assert {case: causes(history, framework, case)[-1] for case in EXPECTED} == EXPECTED, framework
        for case, expected in EXPECTED.items():
            assert [named for named in causes(history, framework, case) if named not in ([], expected)] == []
        assert last["healthy"]["diagnosis"]["unknown"] == last["backlog"]["diagnosis"]["unknown"] == []
        lag = sum(partition["lag"] for partition in last["backlog"]["partitions"])
        assert last["backlog"]["diagnosis"]["secondsLeft"] > 0.8 * lag / MAX_RECORDS_PER_SECOND

    sink = history["connect", "stuck"][-1]
    (finding,) = sink["diagnosis"]["findings"]
    assert [partition["partition"] for partition in finding["partitions"]] == [0]
    paused, working = sink["partitions"]
    assert paused["lastProgressAgeMs"] > working["lastProgressAgeMs"]
