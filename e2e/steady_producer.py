"""A producer in the tenant's client pod that writes to some topics all the time, and its acknowledged records."""

import json
import threading
import uuid
from collections import defaultdict

from e2e.installation import CLIENT_POD, in_client
from e2e.kube import Kube, wait_for
from e2e.production import APPLICATION, TENANT, WORKING_S

_PROGRESS_RECORDS = 5


class SteadyProducer:
    """Keeps the acknowledged values on this machine, so they outlive the pod."""

    def __init__(self, kube: Kube, topics: tuple[str, ...]) -> None:
        self._kube = kube
        self._topics = topics
        self._acknowledged: dict[str, list[str]] = defaultdict(list)
        self._threads: list[threading.Thread] = []

    def start(self) -> None:
        """Start a producer, which runs until its pod is deleted."""
        command = (*APPLICATION, "steady", uuid.uuid4().hex[:8], *self._topics)
        thread = threading.Thread(target=self._follow, args=(command,), daemon=True)
        self._threads.append(thread)
        thread.start()

    def stop(self) -> None:
        """Delete the pod, and wait for the last acknowledgements."""
        self._kube.kubectl("delete", "pod", CLIENT_POD, "--namespace", TENANT, "--ignore-not-found")
        for thread in self._threads:
            thread.join(WORKING_S)

    def _follow(self, command: tuple[str, ...]) -> None:
        with self._kube.start_kubectl("exec", "--namespace", TENANT, CLIENT_POD, "--", *command) as process:
            for line in process.stdout or ():
                topic, value = line.split()
                self._acknowledged[topic].append(value)

    def acknowledged(self) -> dict[str, set[str]]:
        """Return the values of each topic that have been acknowledged so far."""
        return {topic: set(self._acknowledged[topic].copy()) for topic in self._topics}

    def wait_for_progress(self) -> None:
        """Wait until every topic has acknowledged new records."""
        goals = {topic: len(self._acknowledged[topic]) + _PROGRESS_RECORDS for topic in self._topics}
        wait_for(
            lambda: all(len(self._acknowledged[topic]) >= goal for topic, goal in goals.items()),
            WORKING_S,
            "the producer to write to every topic",
        )

    def assert_nothing_is_missing(self) -> None:
        """Check that the producer works, and that a consumer reads every acknowledged record."""
        self.wait_for_progress()
        acknowledged = self.acknowledged()
        stored = json.loads(in_client(self._kube, TENANT, *APPLICATION, "values", *self._topics))
        for topic, values in acknowledged.items():
            assert not values - set(stored[topic]), f"{topic} has lost acknowledged records"
        print(f"all {sum(map(len, acknowledged.values()))} acknowledged records are there")
