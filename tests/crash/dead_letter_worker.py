"""A share consumer for `dead_letter_run`. The arguments are the server, the group and the topic.

A job's value determines how it ends. The worker prints the key of each job before it accepts the job.
"""

import os
import signal
import sys

from confluent_kafka import AcknowledgeType, ShareConsumer

OUTCOMES = {
    b"good": AcknowledgeType.ACCEPT,
    b"reject": AcknowledgeType.REJECT,
    b"release": AcknowledgeType.RELEASE,
}


def work(server: str, group: str, topic: str) -> None:
    settings = {"bootstrap.servers": server, "group.id": group, "share.acknowledgement.mode": "explicit"}
    with ShareConsumer({**settings, "max.poll.records": 20, "log_level": 0}) as consumer:
        consumer.subscribe([topic])
        while True:
            jobs = [job for job in consumer.poll(0.2) if not job.error()]
            if any(job.value() == b"crash" for job in jobs):
                os.kill(os.getpid(), signal.SIGKILL)
            for job in jobs:
                if job.value() == b"good":
                    os.write(sys.stdout.fileno(), job.key() + b"\n")
                consumer.acknowledge(job, OUTCOMES[job.value()])
            consumer.commit_sync()


if __name__ == "__main__":
    work(*sys.argv[1:])
