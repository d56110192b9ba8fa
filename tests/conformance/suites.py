"""The third-party test suites, with the source and requirements of each, and the tests that need a broker.

Each suite runs unmodified. `ours` names the pytest plugin in `plugins/` that replaces the broker that the suite would
start, such as a container or a Kafka distribution. Our own scripts need no plugin.
"""

from dataclasses import dataclass, field, replace
from typing import Final

# What the suites were last run with by their authors.
PIP_TEST_TOOLS: Final = (
    "pytest==9.0.2",
    "pytest-asyncio==1.3.0",
    "pytest-mock",
    "pytest-timeout",
    "py",
    "psutil",
)


@dataclass(frozen=True, slots=True)
class Suite:
    """One suite. `reference` is what a well-known fake broker reaches: (passed, total), where that is known."""

    name: str
    package: str
    version: str
    tests_in_package: bool = True
    tests: tuple[str, ...] = ()
    plugin: str = ""
    options: tuple[str, ...] = ()
    environment: tuple[tuple[str, str], ...] = ()
    requirements: tuple[str, ...] = ()
    timeout_s: float = 1200.0
    reference: tuple[int, int] | None = None
    kind: str = "pytest"
    notes: tuple[str, ...] = field(default=())

    @property
    def release(self) -> str:
        """Name of the folder that holds the sources of this release."""
        return f"{self.package}-{self.version}"


KAFKA_PYTHON: Final = Suite(
    name="kafka-python",
    package="kafka-python",
    version="3.0.13",
    tests=("test/integration",),
    plugin="kafka_python_suite",
    environment=(("KAFKA_VERSION", "4.2.0"),),
    requirements=("lz4", "python-snappy", "zstandard", "crc32c"),
    reference=(49, 67),
)

AIOKAFKA: Final = Suite(
    name="aiokafka",
    package="aiokafka",
    version="0.15.0",
    tests_in_package=False,
    tests=("tests",),
    plugin="aiokafka_suite",
    options=("--docker-image", "strandline:2.13_4.2.0", "--timeout", "180"),
    requirements=("async-timeout", "confluent-kafka", "cramjam"),
    reference=(167, 197),
)

CONFLUENT: Final = Suite(
    name="confluent-kafka",
    package="confluent-kafka",
    version="2.17.0",
    tests_in_package=False,
    tests=("tests/integration/admin", "tests/integration/consumer", "tests/integration/producer"),
    plugin="confluent_suite",
    options=("--timeout", "120"),
    requirements=(
        "async-timeout",
        "attrs",
        "authlib",
        "avro",
        "cachetools",
        "certifi",
        "fastavro",
        "httpx",
        "jsonschema",
        "orjson",
        "protobuf",
        "requests",
        "urllib3",
    ),
    reference=(19, 24),
)

# The same tests with `group.protocol=consumer` (KIP-848) in every consumer.
CONFLUENT_CONSUMER_PROTOCOL: Final = replace(
    CONFLUENT,
    name="confluent-kafka-848",
    environment=(("TEST_CONSUMER_GROUP_PROTOCOL", "consumer"),),
    reference=None,
)

# The suite's OAuth tests are left out, because they need Kafka's validator for unsigned tokens.
CONFLUENT_SHARE: Final = replace(
    CONFLUENT,
    name="confluent-kafka-share",
    tests=("tests/integration/share_consumer", "tests/integration/share_consumer_sasl"),
    requirements=(*CONFLUENT.requirements, "googleapis-common-protos"),
    # With 2.17.0, closing a share consumer that a quota has throttled never returns, and the suite stops there.
    version="2.15.0",
    reference=None,
)

KCAT: Final = Suite(name="kcat", package="kcat", version="any", kind="kcat")

KAFKAJS: Final = Suite(name="kafkajs", package="kafkajs", version="2.2.4", kind="kafkajs")

# Their versions are pinned in clients/go/go.mod.
SARAMA: Final = Suite(name="sarama", package="sarama", version="1.63.0", kind="go")
KAFKA_GO: Final = Suite(name="kafka-go", package="kafka-go", version="0.4.51", kind="go")

SUITES: Final = {
    suite.name: suite
    for suite in (
        KAFKA_PYTHON,
        CONFLUENT,
        CONFLUENT_CONSUMER_PROTOCOL,
        CONFLUENT_SHARE,
        AIOKAFKA,
        KCAT,
        KAFKAJS,
        SARAMA,
        KAFKA_GO,
    )
}
