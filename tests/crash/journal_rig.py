"""One real broker on a slow volume whose power can be cut, and a ledger of the records that it has acknowledged.

The volume is slow so that the broker creates a journal. The cluster store is outside the volume, as on Kubernetes.
It needs root, FUSE and loop devices.
"""

import os
import random
import re
import signal
import threading
import time
import urllib.request
import zlib
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.real import processes, slow_volume
from tests.real.children import wait_until
from tests.real.systems import HOST, Strandline, run_to_end

VOLUME_BYTES = 1 << 30
_TOPIC = "events"
_PARTITIONS = 16
_TIMEOUT_S = 60.0
_SETTINGS = {"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}
_LARGE_BYTES = 80_000
"""Too large for the journal, so that direct syncs and journaled ones alternate in a log."""
_LATE_RESPONSES_S = 0.2


def rings(volume: Path) -> list[Path]:
    return list(volume.glob("journal-*"))


def tokens(volume: Path) -> list[Path]:
    return list(volume.glob("*/*.journal"))


def journal_syncs(http_port: int) -> int:
    """Return the number of syncs that a broker's journal has served."""
    with urllib.request.urlopen(f"http://{HOST}:{http_port}/metrics", timeout=_TIMEOUT_S) as response:
        match = re.search(r"^strandline_journal_syncs_total\S* (\S+)", response.read().decode(), re.MULTILINE)
    assert match, "the broker does not report strandline_journal_syncs_total"
    return int(float(match[1]))


def await_journal(http_port: int, syncs: int = 1) -> None:
    """Wait until a broker's journal has served `syncs` more syncs. Raises LoadError after a minute."""
    wanted = journal_syncs(http_port) + syncs
    wait_until(lambda: journal_syncs(http_port) >= wanted, "the journal to serve syncs", poll_s=0.1)


class Record(NamedTuple):
    partition: int
    offset: int
    value_crc: int

    @classmethod
    def of(cls, message: Message) -> Record:
        return cls(message.partition(), message.offset(), zlib.crc32(message.value()))


class Ledger:
    """Writes records, and remembers the acknowledged ones across the broker's restarts."""

    def __init__(self, seed: int) -> None:
        self._rng = random.Random(seed)
        self.acknowledged: set[Record] = set()

    @contextmanager
    def writing(self, bootstrap: str) -> Iterator[None]:
        """Produce in a thread for the duration of the block. The first call creates the topic."""
        settings = {"bootstrap.servers": bootstrap, "log_level": 0}
        if not self.acknowledged:
            admin = AdminClient(settings)
            topic = NewTopic(_TOPIC, _PARTITIONS, 1, config={"segment.ms": "4000"})
            admin.create_topics([topic])[_TOPIC].result(_TIMEOUT_S)
        stop = threading.Event()
        producer = Producer(settings | {"acks": "all", "linger.ms": 0})
        thread = threading.Thread(target=self._produce, args=(producer, stop))
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()
            producer.purge()
            producer.flush(_TIMEOUT_S)

    def _produce(self, producer: Producer, stop: threading.Event) -> None:
        while not stop.wait(0.001):
            size = _LARGE_BYTES if self._rng.random() < 0.002 else self._rng.randrange(20, 600)
            partition = self._rng.randrange(_PARTITIONS)
            producer.produce(_TOPIC, self._rng.randbytes(size), partition=partition, on_delivery=self._note)
            producer.poll(0)

    def _note(self, error: KafkaError | None, message: Message) -> None:
        if error is None:
            self.acknowledged.add(Record.of(message))

    def missing(self, bootstrap: str) -> set[Record]:
        """Return the acknowledged records that a consumer does not find at their offsets. Raises TimeoutError."""
        settings = {
            "bootstrap.servers": bootstrap,
            "group.id": "check",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "fetch.wait.max.ms": 10,
        }
        missing, unread = set(self.acknowledged), set(range(_PARTITIONS))
        with closing(Consumer(settings)) as consumer:
            consumer.assign([TopicPartition(_TOPIC, partition, OFFSET_BEGINNING) for partition in unread])
            while unread:
                message = consumer.poll(_TIMEOUT_S)
                if message is None:
                    raise TimeoutError(f"the partitions {sorted(unread)} cannot be read to their end")
                if message.error() is None:
                    missing.discard(Record.of(message))
                else:
                    assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                    unread.discard(message.partition())
        return missing


class Machine:
    """A directory with the cluster store and the volume's image. A copy of the unmounted directory is another machine."""

    def __init__(self, directory: Path, file_system: str = "ext4") -> None:
        self.directory = directory
        self.file_system = file_system
        self.volume = Strandline(directory).broker_directory(0) / "data"
        self._image = directory / "volume.img"
        self._server_pid: int | None = None

    def copy(self, directory: Path) -> Machine:
        _copy_sparsely(self.directory, directory)
        return Machine(directory, self.file_system)

    @contextmanager
    def mounted(self) -> Iterator[None]:
        """Mount the volume for the duration of the block. The first call formats it."""
        with slow_volume.mount(
            self.directory / "device",
            self.volume,
            size_bytes=VOLUME_BYTES,
            file_system=self.file_system,
            stored_in=self._image,
        ) as device:
            device.is_started = True
            self._server_pid = device.server_pid
            yield
            self._server_pid = None

    @contextmanager
    def broker(self, settings: Mapping[str, str] | None = None) -> Iterator[Strandline]:
        """Return a broker that the caller starts. It is killed after the block, if it still runs."""
        broker = Strandline(self.directory, "Fsync", {**_SETTINGS, **(settings or {})})
        broker.prepare()
        try:
            yield broker
        except Exception as error:
            error.add_note(broker.tail())
            raise
        finally:
            broker.discard()

    def cut_power(self, broker: Strandline) -> None:
        """Pause the device, and kill the broker. The next mount has only what the device had received until now.

        The broker briefly outlives the device, so a record that it acknowledges without a sync will be missing.
        """
        server_pid, broker_pids = self._server_pid, broker.broker_pids()
        assert server_pid is not None, "not mounted"
        os.kill(server_pid, signal.SIGSTOP)
        try:
            wait_until(lambda: processes.state(server_pid) == "T", "the device to pause")
            time.sleep(_LATE_RESPONSES_S)
            broker.discard()
            # The server keeps the replaced file open, so the writes of the unmount do not reach the copy.
            copy = self._image.with_suffix(".copy")
            _copy_sparsely(self._image, copy)
            copy.replace(self._image)
        finally:
            os.kill(server_pid, signal.SIGCONT)
        wait_until(lambda: all(map(processes.has_exited, broker_pids)), "the broker's exit")


def _copy_sparsely(source: Path, destination: Path) -> None:
    run_to_end(["cp", "--archive", "--sparse=always", str(source), str(destination)])
