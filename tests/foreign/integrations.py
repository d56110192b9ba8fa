"""Runs the manifests of the integration guides without Kubernetes: their Users, their Topics and their start scripts."""

import re
import time
from collections.abc import Callable, Mapping
from pathlib import Path

import yaml
from tests.foreign.cluster import run
from tests.harness.cli.commands import strandline
from tests.harness.manual.pages import ROOT
from tests.harness.net.certificates import Authority
from tests.real.dev_cluster import DevCluster
from tests.real.kafka.java_programs import JavaProgram
from tests.real.ports import reserve_ports
from tests.real.waiting import wait_for

from strandline_client.kafka.java_formats import parse_jaas, parse_properties
from strandline_cluster.model.cluster import STANDARD_AUTHORIZER
from strandline_operator.controller.users.user_passwords import Connection, client_settings

MANIFESTS = ROOT / "manifests" / "integrations"
_JVM_TIMEOUT_S = 400.0


class SecuredCluster(DevCluster):
    """Brokers with TLS, passwords and ACLs. Clients of the plain listener at `bootstrap` are super users."""

    def __init__(self, directory: Path, brokers: int = 1) -> None:
        directory.mkdir()
        self._address = f"localhost:{reserve_ports(brokers)}"
        self._authority = Authority(directory)
        certificate = self._authority.issue("server", "localhost")
        settings = {
            "authorizer_class_name": STANDARD_AUTHORIZER,
            "super_users": "User:ANONYMOUS",
            "ssl_certificate_file": certificate.cert_path,
            "ssl_key_file": certificate.key_path,
            "auto.create.topics.enable": "false",  # as on Kubernetes
            "group.initial.rebalance.delay.ms": "0",
        }
        options = [f"--config={key}={value}" for key, value in settings.items()]
        super().__init__(
            directory / "data", brokers=brokers, options=(f"--listener=SASL_SSL://{self._address}", *options)
        )

    def apply(self, manifests: str) -> None:
        """Apply Users and Topics, with one replica instead of three."""
        manifests = re.sub(r"replicas: \d", "replicas: 1", manifests)
        strandline("apply", "-f", "-", "--data-dir", self.data_dir, stdin=manifests)

    def secret(self, user: str) -> dict[str, str]:
        """Return what the operator would store in a User's Secret."""
        file = self.data_dir / "users" / f"{user}.properties"
        wait_for(file.exists, self.tail)
        login = parse_jaas(parse_properties(file.read_text())["sasl.jaas.config"])
        ca = Path(self._authority.ca_path).read_text()
        return client_settings(user, login.options["password"], Connection(self._address, "SASL_SSL", "", ca))

    def client(self, user: str) -> dict[str, str]:
        """Return a User's settings for librdkafka."""
        secret = self.secret(user)
        names = {"sasl.username": "username", "sasl.password": "password", "ssl.ca.pem": "ca.crt"}
        names |= {name: name for name in ("bootstrap.servers", "security.protocol", "sasl.mechanism")}
        return {name: secret[key] for name, key in names.items()}

    def denials(self) -> list[str]:
        """Return the log lines about denied requests."""
        return re.findall(r"denied .*", (self.data_dir / "broker-0" / "broker.log").read_text())


def manifest(path: Path, kind: str) -> dict:
    """Return the only object of a kind in a file."""
    (found,) = (obj for obj in yaml.safe_load_all(path.read_text()) if obj["kind"] == kind)
    return found


def startup_settings(path: Path, directory: Path, files: Mapping[str, Mapping[str, str]]) -> dict[str, str]:
    """Run a Deployment's start script up to its `exec`, and return the properties that it passes to the program.

    `files` has the content of each mounted ConfigMap and Secret, under `configMap/NAME` or `secret/NAME`. Each volume
    becomes a subdirectory of `directory`. The values of the result keep the escapes of a properties file.
    """
    pod = manifest(path, "Deployment")["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    for volume in pod["volumes"]:
        content = {}
        if "configMap" in volume:
            content = files[f"configMap/{volume['configMap']['name']}"]
        elif "secret" in volume:
            content = files[f"secret/{volume['secret']['secretName']}"]
        (directory / volume["name"]).mkdir(parents=True)
        for name, text in content.items():
            (directory / volume["name"] / name).write_text(text)
    mounts = {mount["mountPath"]: str(directory / mount["name"]) for mount in container["volumeMounts"]}
    *shell, script = container["command"]
    script = re.sub("|".join(mounts), lambda found: mounts[found[0]], script)
    script, _, program = script.partition("exec ")
    run(["env", "POD_IP=127.0.0.1", *shell, script])
    properties = parse_properties(Path(program.split()[-1]).read_text())
    return {key: value.replace("\\", "\\\\").replace("\n", "\\n") for key, value in properties.items()}


def wait_while_running[T](program: JavaProgram, condition: Callable[[], T]) -> T:
    """Poll `condition` and return its first true result. Fail if the program exits."""
    deadline = time.monotonic() + _JVM_TIMEOUT_S
    while not (result := condition()):
        assert time.monotonic() < deadline, program.said()
        program.run_for(1)
    return result
