"""Builds the directory of a `strandline dev` that the applications of `workload.py` have used for a long time.

1. A real cluster creates the topics, and stops.
2. The builder writes the applications' topics and the bucket. The result is the *template*, which is kept in `.cache`.
3. Each cluster is a copy of the template, made mostly of hard links.
4. The builder writes the coordinators' logs into the copy. They depend on the cleaner's rules, and would be outdated in
minutes.

The cluster then runs with its real cleaner, which finds each log at some point between two cleanings.

Only the topic `archive` is tiered, because brokers would otherwise begin by uploading the whole week. The topics
`payments`, `totals`, `orders` and `jobs` stay empty, so that real applications can use them at once.
"""

import fcntl
import shutil
import time
from collections.abc import Sequence
from pathlib import Path

from confluent_kafka.admin import AdminClient, NewTopic
from tests.real.clients.raw_client import RawClient
from tests.real.dev_cluster import DevCluster
from tests.real.kafka.kafka_jars import REPOSITORY
from tests.real.old_cluster import bucket, workload
from tests.real.old_cluster.cleanings import RULES, Rules
from tests.real.old_cluster.history import History
from tests.real.old_cluster.segments import Volumes, copy_log, link_or_copy
from tests.real.waiting import HANG_TIMEOUT_S, wait_for

from strandline_broker.log.names import PARTITION_METADATA
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_protocol import cold
from strandline_protocol.apis import ApiKey

TEMPLATES = REPOSITORY / ".cache" / "old-clusters"
_TEMPLATE_LIFE_S = 2 * 3600
"""A template's producers and markers expire as time passes."""
_COORDINATOR_KEYS = ("group", "transactional-id", "group:AAAAAAAAAAAAAAAAAAAAAQ:0")
"""By key type. The first lookup of each type creates its internal topic."""


def build(
    data_dir: Path,
    age_ms: int = workload.WEEK_MS,
    rules: Rules = RULES["current"],
    *,
    brokers: int = 3,
    templates: Path = TEMPLATES,
) -> None:
    """Create the data directory of a stopped cluster with up to three brokers. At age 0, only `archive` has records."""
    template = templates / f"{brokers}-brokers-{age_ms // workload.MINUTE_MS}-minutes"
    templates.mkdir(parents=True, exist_ok=True)
    with template.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        _refresh_template(template, brokers, age_ms)
        _copy_cluster(template, data_dir)
    if age_ms:
        volumes = volumes_of(data_dir)
        History(volumes, age_ms).write_coordinators(rules)
        volumes.save_checkpoints()


def volumes_of(data_dir: Path) -> Volumes:
    """Return the volumes of a stopped `strandline dev`."""
    return Volumes(sorted(data_dir.glob("broker-*/data")))


def create_topics(bootstrap: str, replicas: int, *, is_kafka: bool = False) -> None:
    """Create the applications' topics and the internal ones, and wait until all replicas are in sync."""
    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
    configs = {topic: {"remote.storage.enable": "false"} for topic in workload.TOPICS}
    configs[workload.CHANGELOG]["cleanup.policy"] = "compact"
    if not is_kafka:
        configs[workload.ARCHIVE] = bucket.TOPIC_CONFIG
    topics = [NewTopic(*topic, replicas, config=config) for topic, config in configs.items()]
    for created in admin.create_topics(topics, request_timeout=HANG_TIMEOUT_S).values():
        created.result()

    def are_in_sync() -> bool:
        _look_up_coordinators(bootstrap)
        found = admin.list_topics(timeout=HANG_TIMEOUT_S).topics
        partitions = [partition for topic in found.values() for partition in topic.partitions.values()]
        return found.keys() >= INTERNAL_TOPICS and all(len(state.isrs) == replicas for state in partitions)

    wait_for(are_in_sync, interval_s=0.5)


def _look_up_coordinators(bootstrap: str) -> None:
    host, _, port = bootstrap.split(",")[0].rpartition(":")
    client = RawClient(host, int(port))
    for key_type, key in enumerate(_COORDINATOR_KEYS):
        body = {"key": "", "key_type": key_type, "coordinator_keys": [key]}
        client.ask(cold.encode_request(ApiKey.FIND_COORDINATOR, 6, key_type, "builder", body))
    client.close()


def wait_for_logs(volumes: Sequence[Path], bootstrap: str) -> None:
    """Wait until each volume has the directory of every partition."""
    topics = (
        AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
        .list_topics(timeout=HANG_TIMEOUT_S)
        .topics
    )
    logs = [f"{name}-{index}" for name, topic in topics.items() for index in topic.partitions]
    wait_for(lambda: all((volume / log / PARTITION_METADATA).exists() for volume in volumes for log in logs))


def _refresh_template(template: Path, brokers: int, age_ms: int) -> None:
    complete = template.with_suffix(".complete")
    if complete.exists() and time.time() - complete.stat().st_mtime < _TEMPLATE_LIFE_S:
        return
    complete.unlink(missing_ok=True)
    shutil.rmtree(template, ignore_errors=True)
    with DevCluster(template, brokers=brokers, internal_partitions=None) as cluster:
        create_topics(cluster.bootstrap, brokers)
        wait_for_logs(sorted(template.glob("broker-*/data")), cluster.bootstrap)
    volumes = volumes_of(template)
    if age_ms:
        History(volumes, age_ms).write_topics()
    bucket.write_archive(volumes, template / "bucket", age_ms)
    volumes.save_checkpoints()
    complete.touch()


def _copy_cluster(source: Path, target: Path) -> None:
    target.mkdir(parents=True, exist_ok=True)
    for path in source.iterdir():
        if path.is_file():
            shutil.copy(path, target / path.name)
        elif path.name == "bucket":
            shutil.copytree(path, target / path.name, copy_function=link_or_copy)
        elif (path / PARTITION_METADATA).exists():
            copy_log(path, target / path.name)
        else:
            _copy_cluster(path, target / path.name)
