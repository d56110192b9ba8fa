"""An application keeps its password and its mechanism through a restore, and Users obtain no other Secret."""

import base64
import json
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest
from tests.real.kafka.kafka_tools import CONSUMER, tool_command

from e2e import bucketed, installation, operators
from e2e.demo import READY_S, Demo
from e2e.environment import NO_ACLS, OPEN
from e2e.kube import condition, is_ready, wait_for

pytestmark = pytest.mark.e2e

NAMESPACE, APPS, NAME = "kafka", "shop", "events"
PASSWORD, ROTATED = "first-kept-s3cret", "second-kept-s3cret"
MECHANISMS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
APPLIED_S = 70


def resource(kind, name, spec):
    return {"apiVersion": "strandline.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec}


def user(name, source=None, key="password"):
    authentication = {"type": "scram-sha-512"}
    if source:
        authentication["password"] = {"valueFrom": {"secretKeyRef": {"name": source, "key": key}}}
    return resource(
        "User", name, {"clusterRef": {"name": NAME, "namespace": NAMESPACE}, "authentication": authentication}
    )


def secret(name, values, **metadata):
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": name, **metadata},
        "stringData": values,
    }


def password_source(password):
    return secret("orders-login", {"password": password}, labels={"strandline.io/password-source": "true"})


def run(command, **options):
    return subprocess.run(command, capture_output=True, text=True, timeout=READY_S, check=False, **options)


class Site:
    """The manifests of one broker with a supplied CA, and client files that are written only once."""

    def __init__(self, kube, bucket, directory):
        self.kube, self.directory, self.demo = kube, directory, Demo(kube, NAMESPACE, NAME)
        self.ca_file, key_file = directory / "tls.crt", directory / "tls.key"
        run([
            "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "3650", "-subj", "/CN=own",
            "-addext", "keyUsage=critical,keyCertSign,cRLSign", "-out", self.ca_file, "-keyout", key_file,
        ]).check_returncode()  # fmt: skip
        listener = {
            "advertisedHost": self.demo.node_addresses()[0],
            **kube.environment.outside_listener(slot=1),
            "externalTrafficPolicy": "Cluster",
            "tls": {"secretName": "events-tls", "issuer": "Operator"},
            "authentication": {"type": "scram-sha-512", "additionalMechanisms": MECHANISMS[:2]},
        }
        cluster = bucketed.cluster(kube.environment, NAME, bucket, f"e2e-passwords-{time.time_ns()}")
        cluster["spec"] |= {
            "replicas": 1,
            "listeners": [listener],
            "authorization": NO_ACLS,
            "certificateAuthority": {"secretName": "own-ca"},
            "allowedNamespaces": [APPS],
            "deletionPolicy": "Retain",
            "bootstrap": {"fromBucket": "IfPresent"},
            "config": {"offsets.topic.num.partitions": 1},
        }
        authority = secret("own-ca", {file.name: file.read_text() for file in (self.ca_file, key_file)})
        topic = resource("Topic", "orders", {"clusterRef": {"name": NAME}, "partitions": 1, "replicas": 1})
        self.manifests = [authority, bucketed.secret(bucket), cluster, topic, user("orders", "orders-login")]
        for mechanism in MECHANISMS:
            module = "plain.PlainLoginModule" if mechanism == "PLAIN" else "scram.ScramLoginModule"
            (directory / mechanism).write_text(
                f"security.protocol=SASL_SSL\nsasl.mechanism={mechanism}\n"
                f"ssl.truststore.type=PEM\nssl.truststore.location={self.ca_file}\n"
                f"sasl.jaas.config=org.apache.kafka.common.security.{module} required "
                f'username="orders" password="{PASSWORD}";\n'
            )

    def apply(self, *objects, namespace=NAMESPACE):
        self.kube.with_objects(objects, "apply", "--namespace", namespace)

    def start(self):
        """Apply the manifests, and the password only when its User waits for it."""
        self.kube.kubectl("create", "namespace", NAMESPACE)
        self.apply(*self.manifests)
        self.wait_for_user("orders", "SecretNotFound")
        assert "orders" not in self.secrets(), "no password is generated in the meantime"
        self.apply(password_source(PASSWORD))
        self.wait_for_user("orders", "Ready")
        self.demo.wait_until_ready()
        wait_for(lambda: is_ready(self.kube.custom(NAMESPACE, "topics", "orders")), READY_S, "the Topic")
        self.servers = self.demo.cluster()["status"]["listeners"][0]["bootstrap"]
        wait_for(lambda: self.kcat("-L").returncode == 0, APPLIED_S, "the first login")

    def wait_for_user(self, name, kind, namespace=NAMESPACE):
        def has_condition():
            return condition(self.kube.custom(namespace, "users", name), kind).get("status") == "True"

        wait_for(has_condition, READY_S, f"the condition {kind} of User {namespace}/{name}")

    def secrets(self, namespace=NAMESPACE):
        listed = json.loads(self.kube.kubectl("get", "secrets", "--namespace", namespace, "--output=json"))
        return {obj["metadata"]["name"]: obj for obj in listed["items"]}

    def kcat(self, *arguments, mechanism="PLAIN", password=PASSWORD, records=""):
        return run([
            "kcat", "-b", self.servers, "-X", "security.protocol=SASL_SSL", "-X", f"ssl.ca.location={self.ca_file}",
            "-X", f"sasl.mechanisms={mechanism}", "-X", "sasl.username=orders", "-X", f"sasl.password={password}",
            *arguments,
        ], input=records)  # fmt: skip

    def check_records(self):
        for mechanism in MECHANISMS:
            result = self.kcat("-C", "-t", "orders", "-e", "-m", "30", mechanism=mechanism)
            assert result.stdout.split() == MECHANISMS, result.stderr
            arguments = [
                "--bootstrap-server", self.servers, "--consumer.config", str(self.directory / mechanism),
                "--topic", "orders", "--partition", "0", "--offset", "0", "--max-messages", "3", "--timeout-ms", "60000",
            ]  # fmt: skip
            with tool_command(CONSUMER, arguments) as command:
                result = run(command)
            assert "\n".join(MECHANISMS) in result.stdout, result.stderr

    def wait_for_rejection(self, password):
        def is_rejected(mechanism):
            result = self.kcat("-L", "-m", "2", mechanism=mechanism, password=password)
            return result.returncode != 0 and "Authentication failed" in result.stderr

        wait_for(lambda: is_rejected("PLAIN"), APPLIED_S, "the old password to fail", interval_s=1)
        wait_for(lambda: all(map(is_rejected, MECHANISMS[1:])), 10, "SCRAM to fail too")

    def check_no_leak(self):
        kube = self.kube
        texts = [
            kube.kubectl(
                "get", "strandline,events,pods,configmaps", "--namespace", NAMESPACE, "--output=json"
            ),
            kube.kubectl("logs", "--namespace", NAMESPACE, f"{NAME}-broker-0", "--container=broker"),
            *(line for pod in operators.active_and_standby(kube) for line in operators.log(kube, pod)),
        ]
        for password in (PASSWORD, ROTATED):
            encoded = base64.b64encode(password.encode()).decode()
            assert not [text for text in texts if password in text or encoded in text]


@pytest.fixture
def site(operator, bucket, tmp_path):
    for namespace in (APPS, NAMESPACE):
        installation.remove_namespace(operator, namespace)
    operator.kubectl("create", "namespace", APPS)
    yield Site(operator, bucket, tmp_path)
    if not operator.environment.keep:
        for namespace in (APPS, NAMESPACE):
            installation.remove_namespace(operator, namespace)


def check_other_secrets_stay_private(site):
    """Users refer to each Secret from both namespaces, and other Users take the Secrets' names."""
    listener = {"name": "TLS", "port": 9093, "tls": {"secretName": "other-tls", "issuer": "Operator"}, **OPEN}
    other = resource("Cluster", "other", {"replicas": 1, "storage": {"size": "1Gi"}, "listeners": [listener]})
    site.apply(other, secret("database", {"password": "not-for-users"}))
    wait_for(lambda: "other-ca" in site.secrets(), READY_S, "a generated CA", interval_s=1)
    keys = dict.fromkeys(("own-ca", "other-ca", "events-tls"), "tls.key")
    keys |= {"bucket": "AWS_SECRET_ACCESS_KEY", "database": "password", "events-inter-broker": "token"}
    before = site.secrets()
    assert all(key in before[name]["data"] for name, key in keys.items())

    def expect(kind, users, namespace=NAMESPACE):
        site.apply(*users, namespace=namespace)
        for obj in users:
            site.wait_for_user(obj["metadata"]["name"], kind, namespace)

    expect("SecretNotFound", [user(f"near-{name}", name, key) for name, key in keys.items()])
    distant = [user(f"far-{name}", name, key) for name, key in keys.items()]
    expect("SecretNotFound", [*distant, user("far-labelled", "orders-login")], APPS)
    expect("ResourceConflict", [user(name) for name in keys])
    expect("SecretNotFound", [user(name, name, key) for name, key in keys.items()])
    after = site.secrets()
    assert [name for name in (*keys, "orders-login") if after[name] != before[name]] == []
    assert not [name for name in (*after, *site.secrets(APPS)) if name.startswith(("near-", "far-"))]
    assert set(after["events-scram-credentials"]["data"]) == {"salt-secret", "user.orders"}
    assert not any(b"PRIVATE KEY" in base64.b64decode(value) for value in after["orders"]["data"].values())


def test_an_application_keeps_its_login(site, kube):
    site.start()
    for mechanism in MECHANISMS:
        result = site.kcat("-P", "-t", "orders", mechanism=mechanism, records=f"{mechanism}\n")
        assert result.returncode == 0, result.stderr
    site.check_records()
    check_other_secrets_stay_private(site)

    flush = ["tier", "flush", "--namespace", NAMESPACE, "--cluster-name", NAME]
    variables = os.environ | {"KUBECONFIG": str(kube.environment.kubeconfig)}
    result = run([Path(sys.executable).with_name("strandline"), *flush], env=variables)
    assert result.returncode == 0, result.stderr
    site.check_no_leak()
    installation.remove_namespace(kube, NAMESPACE)
    site.start()
    site.check_records()

    site.apply(password_source(ROTATED))
    site.wait_for_rejection(PASSWORD)
    for mechanism in MECHANISMS:
        result = site.kcat("-L", "-m", "30", mechanism=mechanism, password=ROTATED)
        assert result.returncode == 0, result.stderr
    kube.kubectl("delete", "secret", "orders-login", "--namespace", NAMESPACE)
    site.wait_for_rejection(ROTATED)
    assert "password" not in site.secrets()["orders"]["data"]
    site.check_no_leak()
