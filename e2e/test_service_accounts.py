"""Clients in pods that authenticate as their ServiceAccount, without a Secret.

Four client libraries run the same workload (`client/round_trip.py`). They start before their Users exist, keep working
while Kubernetes renews their tokens, lose a permission, and must have read everything in the end. The tests share the
clients and run in this order. The renewal takes ten minutes, the shortest token lifetime that Kubernetes allows.
Other modules run during that time, so the clients outlive this module.
"""

import base64
import json
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from tests.harness.net.certificates import Authority
from tests.real.kafka.kafka_jars import KafkaUnavailableError, ensure_jars

from e2e.demo import Demo
from e2e.environment import ROOT
from e2e.installation import remove_namespace
from e2e.java import JAVA_MODULES, copy_cpp_runtime
from e2e.kube import Kube, is_ready, pack, wait_for

pytestmark = pytest.mark.e2e

NAMESPACE, CLUSTER = "strandline-pods", "vault"
BOOTSTRAP = f"{CLUSTER}-bootstrap.{NAMESPACE}.svc:9095"
HOSTS = (f"{CLUSTER}-bootstrap.{NAMESPACE}.svc", f"*.{CLUSTER}-brokers.{NAMESPACE}.svc.cluster.local")
PROGRAMS = ROOT / "e2e" / "client"
TOKEN_S = 600
WORKING_S = 300.0
REFUSED_S = 5.0
# The jars of Kafka's client.
JARS = (
    "kafka-clients",
    "slf4j-api",
    "jose4j",
    "jackson-core",
    "jackson-databind",
    "jackson-annotations",
    "lz4-java",
)
JAVA = (
    "env", "LD_LIBRARY_PATH=/data/lib", "/data/jre/bin/java", "-Xmx128M", "-cp", "/data:/data/*",
    "-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=file:///var/run/kafka/token", "RoundTrip",
)  # fmt: skip


class NotHereError(Exception):
    """This machine cannot build a client. The message names the missing prerequisite."""


@dataclass(frozen=True, slots=True)
class Line:
    """One line of a client's output and its arrival time. `data` is empty unless the line is a report."""

    at: float
    text: str
    data: dict[str, Any]


@dataclass(slots=True)
class Client:
    """A pod that is named after its ServiceAccount, and the client program that runs in it."""

    kube: Kube
    name: str
    command: tuple[str, ...]
    lines: list[Line] = field(default_factory=list)
    _process: subprocess.Popen[str] | None = None

    def run(self, *command: str, **options: Any) -> str:
        """Run another command in the pod and return its output."""
        stdin = ("--stdin",) if "stdin" in options else ()
        return self.kube.kubectl(
            "exec", "--namespace", NAMESPACE, *stdin, self.name, "--", *command, **options
        )

    def start(self) -> None:
        # Restart the program when it fails, as Kubernetes restarts a container.
        program = ("sh", "-c", 'until "$@" 2>&1; do sleep 1; done', "sh", *self.command, BOOTSTRAP, self.name)
        self._process = self.kube.start_kubectl("exec", "--namespace", NAMESPACE, self.name, "--", *program)
        threading.Thread(target=self._listen, args=(self._process.stdout,), daemon=True).start()

    def end(self) -> None:
        """Detach from the program, which stops with its pod."""
        if self._process is not None:
            self._process.terminate()
            self._process.wait(30)

    def _listen(self, output: Any) -> None:
        for text in output:
            try:
                data = json.loads(text)
            except ValueError:
                data = None
            self.lines.append(Line(time.monotonic(), text.strip(), data if isinstance(data, dict) else {}))
        output.close()

    def said(self, *words: str, since: float = 0.0) -> Line | None:
        """Return the first line with one of these words."""
        return next(
            (one for one in self.lines if one.at >= since and any(word in one.text for word in words)), None
        )

    def figure(self, name: str) -> int:
        """Return the client's latest value of a counter."""
        return next((one.data[name] for one in reversed(self.lines) if name in one.data), 0)

    def works(self, since: float) -> bool:
        """Return whether the client has written and read new records since the given point."""
        before = [one.data for one in self.lines if one.at < since and "read" in one.data]
        after = [one.data for one in self.lines if one.at >= since and "read" in one.data]
        old = before[-1] if before else {"written": 0, "read": 0}
        return bool(after) and all(after[-1][name] > old[name] for name in ("written", "read"))

    def wait(self, look: Callable[[], Any], timeout_s: float, what: str) -> Any:
        """Like `wait_for`, but a failure shows the client's last output."""
        try:
            return wait_for(look, timeout_s, f"{self.name} {what}", 0.05)
        except AssertionError as error:
            shown = "\n".join(one.text for one in self.lines[-30:])
            raise AssertionError(f"{error}\n{shown}") from None

    def longest_pause(self) -> float:
        """Return the longest time in which nothing was acknowledged, in seconds of the client's clock."""
        ends, written = [], -1
        for one in self.lines:
            if one.data.get("written", 0) > max(written, 0):
                written = one.data["written"]
                ends.append(one.data["at"])
        return max((later - earlier for earlier, later in pairwise(ends)), default=0.0)

    def token_times(self) -> tuple[int, int]:
        """Return the start and the end of the validity of the pod's current token."""
        payload = self.run("cat", "/var/run/kafka/token").split(".")[1]
        claims = json.loads(base64.urlsafe_b64decode(payload + "=" * (-len(payload) % 4)))
        return claims["iat"], claims["exp"]


def _python(folder: Path) -> tuple[str, ...]:
    (folder / "round_trip.py").write_bytes((PROGRAMS / "round_trip.py").read_bytes())
    return "python3", "/data/round_trip.py"


def _java(folder: Path) -> tuple[str, ...]:
    """Compile the program, and bundle the Java runtime that it needs."""
    try:
        jars = [jar for jar in ensure_jars().glob("*.jar") if jar.name.startswith(JARS)]
    except KafkaUnavailableError as missing:
        raise NotHereError(str(missing)) from None
    _build("javac", "-d", folder, "-cp", ":".join(map(str, jars)), PROGRAMS / "RoundTrip.java")
    _build("jlink", "--add-modules", JAVA_MODULES, "--strip-debug", "--output", folder / "jre")
    try:
        copy_cpp_runtime(folder)
    except (FileNotFoundError, subprocess.CalledProcessError) as error:
        raise NotHereError(str(error)) from None
    for jar in jars:
        (folder / jar.name).write_bytes(jar.read_bytes())
    return JAVA


def _go(folder: Path) -> tuple[str, ...]:
    _build("env", "CGO_ENABLED=0", "go", "build", "-C", PROGRAMS / "go", "-o", folder / "round-trip", ".")
    return ("/data/round-trip",)


def _build(*command: object) -> str:
    try:
        done = subprocess.run([str(word) for word in command], check=True, capture_output=True, timeout=900)
    except (FileNotFoundError, subprocess.CalledProcessError) as error:
        raise NotHereError(f"{error} {getattr(error, 'stderr', b'')!r}") from None
    return done.stdout.decode()


BUILDERS: dict[str, Callable[[Path], tuple[str, ...]]] = {
    "confluent-kafka": lambda folder: (*_python(folder), "confluent-kafka"),
    "aiokafka": lambda folder: (*_python(folder), "aiokafka"),
    "java": _java,
    "franz-go": _go,
}


def _objects(folder: Path) -> list[dict[str, Any]]:
    """Return the Cluster and the other objects that exist before the clients' Users."""
    authority = Authority(folder, hosts=HOSTS)
    certificate = authority.issue("server", HOSTS[0])
    tls = {"tls.crt": Path(certificate.cert_path), "tls.key": Path(certificate.key_path)}
    listener = {"name": "PODS", "port": 9095, "tls": {"secretName": "vault-tls"}}
    listener["authentication"] = {"type": "oauth"}
    cluster = {
        "replicas": 3,
        "listeners": [listener],
        "storage": {"size": "1Gi"},
        "authorization": {"type": "simple"},
    }
    return [
        _core("ConfigMap", "authority", data={"ca.crt": authority.ca_path.read_text()}),
        _core("Secret", "vault-tls", stringData={key: path.read_text() for key, path in tls.items()}),
        _ours("Cluster", CLUSTER, cluster),
        *(
            _ours("Topic", name, {"clusterRef": {"name": CLUSTER}, "partitions": 3, "replicas": 3})
            for name in BUILDERS
        ),
    ]


def _core(kind: str, name: str, **content: Any) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **content}


def _ours(kind: str, name: str, spec: dict[str, Any]) -> dict[str, Any]:
    return {"apiVersion": "strandline.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec}


def _pod(kube: Kube, name: str) -> dict[str, Any]:
    """Return a pod as docs/guides/authentication.md shows it."""
    token = {"audience": f"strandline:{NAMESPACE}/{CLUSTER}", "path": "token", "expirationSeconds": TOKEN_S}
    sources = [{"serviceAccountToken": token}, {"configMap": {"name": "authority"}}]
    container = {
        "name": "client",
        "image": kube.environment.client_image,
        "imagePullPolicy": kube.environment.pull_policy,
        "command": ["sleep", "infinity"],
        # without a CPU request, the clients starve on a busy machine
        "resources": {"requests": {"cpu": "300m"}},
        "volumeMounts": [
            {"name": "kafka", "mountPath": "/var/run/kafka"},
            {"name": "data", "mountPath": "/data"},
        ],
    }
    spec = {
        "serviceAccountName": name,
        "automountServiceAccountToken": False,
        "containers": [container],
        "volumes": [{"name": "kafka", "projected": {"sources": sources}}, {"name": "data", "emptyDir": {}}],
        "terminationGracePeriodSeconds": 0,
    }
    return _core("Pod", name, spec=spec)


@dataclass(frozen=True, slots=True)
class Site:
    """The Cluster and its clients. `missing` has the reason for each client that cannot be built."""

    kube: Kube
    folder: Path
    clients: dict[str, Client]
    missing: dict[str, str]
    first_token_times: dict[str, tuple[int, int]] = field(default_factory=dict)

    def client(self, name: str) -> Client:
        if name in self.missing:
            pytest.skip(self.missing[name])
        return self.clients[name]

    def apply(self, objects: list[dict[str, Any]]) -> None:
        """Apply objects with `kubectl apply`."""
        file = self.folder / "objects.json"
        file.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))
        self.kube.kubectl("apply", "--namespace", NAMESPACE, "--filename", str(file))

    def allow(self, name: str, *operations: str) -> None:
        """Apply the User of a client, with these permissions on its topic."""
        acls = [
            {"resource": {"type": "topic", "name": name}, "operations": operations},
            {"resource": {"type": "group", "name": name}, "operations": ["Read"]},
        ]
        spec = {
            "clusterRef": {"name": CLUSTER},
            "authentication": {"type": "oauth"},
            "serviceAccountName": name,
            "authorization": {"type": "simple", "acls": acls},
        }
        self.apply([_ours("User", name, spec)])


@pytest.fixture(scope="session")
def site(operator: Kube, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    folder = tmp_path_factory.mktemp("programs")
    remove_namespace(operator, NAMESPACE)
    operator.kubectl("create", "namespace", NAMESPACE)
    made = Site(operator, folder, {}, {})
    made.apply(_objects(folder))
    for name, build in BUILDERS.items():
        (folder / name).mkdir()
        try:
            made.clients[name] = Client(operator, name, build(folder / name))
        except NotHereError as error:
            made.missing[name] = str(error)
    made.apply([_core("ServiceAccount", name) for name in made.clients])
    made.apply([_pod(operator, name) for name in made.clients])
    Demo(operator, NAMESPACE, CLUSTER).wait_until_ready()
    for name, client in made.clients.items():
        operator.kubectl(
            "wait", "--namespace", NAMESPACE, f"pod/{name}", "--for=condition=Ready", "--timeout=180s"
        )
        with pack(folder / name).open("rb") as content:
            client.run("tar", "--extract", "--no-same-owner", "--directory", "/data", stdin=content)
        client.start()
        made.first_token_times[name] = client.token_times()
    yield made
    for client in made.clients.values():
        client.end()
    if not operator.environment.keep:
        remove_namespace(operator, NAMESPACE)


every_client = pytest.mark.parametrize("name", BUILDERS)


@every_client
def test_a_pod_without_a_user_is_told_what_to_apply(site: Site, name: str) -> None:
    client = site.client(name)
    said = client.wait(lambda: client.said("apply a User"), WORKING_S, "to say what is missing")
    assert f"serviceAccountName {name}" in said.text
    print(f"\n{name}: {said.text}")


@every_client
def test_a_client_works_as_soon_as_its_user_exists(site: Site, name: str) -> None:
    client = site.client(name)
    site.allow(name, "Read", "Write")
    began = time.monotonic()
    client.wait(lambda: client.works(began), WORKING_S, "to write and read")
    print(f"\n{name}: wrote and read {time.monotonic() - began:.1f} s after its User was applied")
    pod = site.kube.core.read_namespaced_pod(name, NAMESPACE, _request_timeout=15)
    assert not [one for one in pod.spec.volumes if one.secret], "nothing but the token of its ServiceAccount"
    wait_for(lambda: is_ready(site.kube.custom(NAMESPACE, "users", name)), WORKING_S, f"User {name}")


@pytest.mark.after_token_wait
def test_clients_keep_working_when_tokens_are_renewed(site: Site) -> None:
    """The first tokens expire, and so does every session that was authenticated with one of them."""
    first = site.first_token_times
    over = max(ends for _, ends in first.values())
    time.sleep(max(0.0, over + 45 - time.time()))  # brokers allow clocks to differ by 30 s
    since = time.monotonic()
    for name, client in site.clients.items():
        client.wait(lambda client=client: client.works(since), WORKING_S, "to write and read")  # type: ignore[misc]
        began, ends = client.token_times()
        assert began > first[name][0]
        print(
            f"\n{name}: token of {first[name][0]} ended at {first[name][1]}, the next at {ends}; "
            f"{client.figure('written')} records written, longest pause {client.longest_pause():.1f} s"
        )


@pytest.mark.after_token_wait
@every_client
def test_a_revoked_permission_ends_within_seconds(site: Site, name: str) -> None:
    client = site.client(name)
    since = time.monotonic()
    client.wait(lambda: client.works(since), WORKING_S, "to write and read")
    site.allow(name, "Read")
    removed = time.monotonic()
    said = client.wait(
        lambda: client.said("uthorization", "uthorized", "UTHORIZATION", since=since),
        WORKING_S,
        "to be refused",
    )
    seconds = said.at - removed
    print(f"\n{name}: refused {seconds:.2f} s after the manifest was applied: {said.text}")
    assert seconds < REFUSED_S


@pytest.mark.after_token_wait
@every_client
def test_everything_that_was_acknowledged_was_read(site: Site, name: str) -> None:
    client = site.client(name)
    client.run("touch", "/data/stop")
    last = client.wait(lambda: client.said('"unread"'), WORKING_S, "to end")
    print(f"\n{name}: {last.text}")
    assert last.data["unread"] == 0
    assert last.data["written"] > 0
