"""Makes the lab's API server work only in part, with an admission webhook or with API Priority and Fairness.

Each fault lasts for a `with` block. The API server must run on this machine, because the webhook listens on loopback.
"""

import base64
import contextlib
import socket
import ssl
import threading
from collections.abc import Iterator, Sequence
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from tests.harness.net.certificates import Authority

from e2e.kube import Kube, wait_for

NAME = "strandline-e2e-fault"
KINDS = "validatingwebhookconfigurations,flowschemas,prioritylevelconfigurations"
_EFFECT_S = 20.0


@contextlib.contextmanager
def applied(kube: Kube, objects: Sequence[dict[str, Any]]) -> Iterator[None]:
    """Let these objects exist during the block."""
    try:
        kube.with_objects(objects, "apply")
        yield
    finally:
        kube.with_objects(objects, "delete", "--ignore-not-found")


@contextlib.contextmanager
def broken_webhook(
    kube: Kube, folder: Path, *, hangs: bool, match_conditions: Sequence[object] = ()
) -> Iterator[None]:
    """Send the writes of all namespaced objects outside Kubernetes' own namespaces to a broken webhook.

    If it `hangs`, each write succeeds after the default timeout of 10 s. Otherwise, each write fails at once.
    """
    called, ended = threading.Event(), threading.Event()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            called.set()
            if hangs:
                ended.wait(_EFFECT_S)
            else:
                self.send_error(HTTPStatus.SERVICE_UNAVAILABLE)

        def log_message(self, *_: Any) -> None:
            pass

    authority = Authority(folder)
    authority.issue("webhook", "webhook")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "webhook.crt", folder / "webhook.key")
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever).start()
        policy = "Ignore" if hangs else "Fail"
        try:
            with applied(kube, [_webhook(server.server_port, authority.ca_path, policy, match_conditions)]):
                # The next renewal of a Lease calls the webhook, unless a condition exempts it.
                assert match_conditions or called.wait(_EFFECT_S), "the API server does not call the webhook"
                yield
        finally:
            ended.set()
            server.shutdown()


def _webhook(
    port: int, ca_path: Path, failure_policy: str, match_conditions: Sequence[object]
) -> dict[str, Any]:
    not_system = {
        "key": "kubernetes.io/metadata.name",
        "operator": "NotIn",
        "values": ["kube-system", "kube-node-lease"],
    }
    all_resources = {"apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"], "scope": "Namespaced"}
    webhook = {
        "name": "policy.example.com",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "failurePolicy": failure_policy,
        "clientConfig": {
            "url": f"https://127.0.0.1:{port}/",
            "caBundle": base64.b64encode(ca_path.read_bytes()).decode(),
        },
        "matchConditions": match_conditions,
        "namespaceSelector": {"matchExpressions": [not_system]},
        "rules": [{"operations": ["CREATE", "UPDATE"], **all_resources}],
    }
    return {
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": NAME},
        "webhooks": [webhook],
    }


@contextlib.contextmanager
def throttled(kube: Kube, namespace: str, account: str) -> Iterator[None]:
    """Have the API server reject a ServiceAccount's new requests with 429, for at most a minute.

    A priority level without shares still runs one request at a time, so an unfinished request occupies that seat.
    """
    user = f"system:serviceaccount:{namespace}:{account}"
    with applied(kube, _priority_level(user)), contextlib.ExitStack() as requests:

        def is_rejected() -> bool:
            return requests.enter_context(_unfinished_request(kube, user)) == HTTPStatus.TOO_MANY_REQUESTS

        # A single rejection could be due to a short request of a broker.
        wait_for(lambda: all(is_rejected() for _ in range(10)), _EFFECT_S, "the priority level to be full")
        yield
        assert is_rejected(), "the throttling ended early"


def _priority_level(user: str) -> list[dict[str, Any]]:
    """Return a priority level without shares, and a FlowSchema that assigns a user to it."""
    head = {"apiVersion": "flowcontrol.apiserver.k8s.io/v1", "metadata": {"name": NAME}}
    limited = {"nominalConcurrencyShares": 0, "borrowingLimitPercent": 0, "limitResponse": {"type": "Reject"}}
    everything = {
        "verbs": ["*"],
        "apiGroups": ["*"],
        "resources": ["*"],
        "namespaces": ["*"],
        "clusterScope": True,
    }
    flow = {
        "priorityLevelConfiguration": {"name": NAME},
        "matchingPrecedence": 8000,
        "rules": [{"subjects": [{"kind": "User", "user": {"name": user}}], "resourceRules": [everything]}],
    }
    return [
        {**head, "kind": "PriorityLevelConfiguration", "spec": {"type": "Limited", "limited": limited}},
        {**head, "kind": "FlowSchema", "spec": flow},
    ]


@contextlib.contextmanager
def _unfinished_request(kube: Kube, user: str) -> Iterator[int]:
    """Send a request without its body, and yield the first status code. 100 means that the request has a seat."""
    configuration = kube.core.api_client.configuration
    server = urlsplit(configuration.host)
    context = ssl.create_default_context(cafile=configuration.ssl_ca_cert)
    context.load_cert_chain(configuration.cert_file, configuration.key_file)
    head = (
        f"POST /apis/authentication.k8s.io/v1/selfsubjectreviews HTTP/1.1\r\nHost: {server.netloc}\r\n"
        f"Impersonate-User: {user}\r\nContent-Type: application/json\r\nContent-Length: 2\r\n"
        "Expect: 100-continue\r\n\r\n"
    )
    plain = socket.create_connection((server.hostname, server.port), _EFFECT_S)
    with context.wrap_socket(plain, server_hostname=server.hostname) as connection:
        connection.sendall(head.encode())
        yield int(connection.recv(1024).split()[1])
