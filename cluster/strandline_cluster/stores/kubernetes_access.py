"""Finds the API server's address and credentials, from the pod's service account or from a kubeconfig file.

`find_access` is the entry point. It returns an `Access`, from which `KubernetesApi` opens its connections. A process in
a pod normally uses its service account, and a process outside Kubernetes uses a kubeconfig, as kubectl does.

Files are read once at startup. Only a token file is read again, because the kubelet rotates it while the process runs.
"""

import base64
import binascii
import logging
import os
import ssl
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import yaml

from strandline_cluster.network.tls import client_context
from strandline_cluster.stores.store import StoreError

logger = logging.getLogger(__name__)

SERVICE_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
# How long a token from a file is cached. The kubelet rotates the token when a fifth of its lifetime remains.
_TOKEN_CACHE_S: Final = 60.0
_UNSUPPORTED_USER_KEYS: Final = frozenset({"exec", "auth-provider", "username", "as"})
_UNSUPPORTED_CLUSTER_KEYS: Final = frozenset({"proxy-url"})


class AccessError(StoreError):
    """The API server's address or credentials are missing or invalid. The message is meant for the user."""


class BearerToken:
    """A bearer token, either fixed or read from a file that is rotated. `clock` returns monotonic seconds."""

    def __init__(
        self, *, text: str = "", path: Path | None = None, clock: Callable[[], float] = time.monotonic
    ) -> None:
        assert (path is None) != (not text), "pass either text or path"
        self._text = text
        self._path = path
        self._clock = clock
        self._read_at = float("-inf")

    def current(self) -> str:
        """Return the token. Raises AccessError when the file was never readable."""
        if self._path is not None and self._clock() - self._read_at >= _TOKEN_CACHE_S:
            self._read(self._path)
        return self._text

    def reload(self) -> bool:
        """Reread the file after the server rejected the token, and return whether the token changed."""
        if self._path is None:
            return False
        before = self._text
        self._read(self._path)
        return self._text != before

    def _read(self, path: Path) -> None:
        """Load the token from its file. If the file is empty or unreadable, keep the previous token."""
        self._read_at = self._clock()
        try:
            # Blocking is harmless here, because the file is small and on a tmpfs.
            text = path.read_text(encoding="ascii").strip()
        except (OSError, ValueError) as error:
            text = ""
            logger.warning("the token in %s cannot be read: %s", path, error)
        if text:
            self._text = text
        elif not self._text:
            raise AccessError(f"there is no token in {path}")


@dataclass(frozen=True, slots=True)
class Access:
    """The address and credentials of one API server.

    `server` is https://host:port with an optional path and no trailing slash. `namespace` is that of the service account or
    the kubeconfig context. `tls` is None for plain HTTP, which only tests use.

    `token` is None if the client authenticates with a certificate or not at all. If `server_name` is set, the server's
    certificate must have that name instead of the host in `server`.
    """

    server: str
    namespace: str
    tls: ssl.SSLContext | None = None
    token: BearerToken | None = None
    server_name: str | None = None


def from_pod(directory: Path = SERVICE_ACCOUNT) -> Access:
    """Return the in-cluster access, from the pod's environment and service account files. Raises AccessError."""
    host = os.environ.get("KUBERNETES_SERVICE_HOST", "")
    port = os.environ.get("KUBERNETES_SERVICE_PORT", "443")
    if not host:
        raise AccessError("KUBERNETES_SERVICE_HOST is not set: this process does not run in a pod")
    try:
        tls = client_context(directory / "ca.crt")
        namespace = (directory / "namespace").read_text(encoding="utf-8").strip()
    except OSError as error:
        raise AccessError(
            f"the service account of this pod cannot be read: {error}; is automountServiceAccountToken off?"
        ) from error
    if ":" in host:
        host = f"[{host}]"  # an IPv6 address
    token = BearerToken(path=directory / "token")
    token.current()  # raises now if there is no token
    return Access(f"https://{host}:{port}", namespace or "default", tls, token)


def from_kubeconfig(path: Path) -> Access:
    """Return the access described by the current context of a kubeconfig file. Raises AccessError.

    Client certificates, tokens and token files are supported. Credential plugins (`exec`), proxies and impersonation are
    not, because brokers normally run in pods.
    """
    try:
        config = yaml.safe_load(path.read_text(encoding="utf-8"))
    except (OSError, ValueError, yaml.YAMLError) as error:
        raise AccessError(f"the kubeconfig {path} cannot be read: {error}") from error
    try:
        context = _find_entry(config, "contexts", "context", config.get("current-context") or "")
        cluster = _find_entry(config, "clusters", "cluster", context["cluster"])
        user = _find_entry(config, "users", "user", context["user"]) if context.get("user") else {}
        return _access_from_entries(path.parent, cluster, user, context.get("namespace") or "default")
    except AccessError as error:
        raise AccessError(f"the kubeconfig {path}: {error}") from error
    except OSError as error:  # from a referenced file, or from OpenSSL
        raise AccessError(f"the kubeconfig {path}: {error}") from error
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise AccessError(f"the kubeconfig {path} is invalid: {error!r}") from error


def _find_entry(config: dict[str, Any], group: str, key: str, name: str) -> dict[str, Any]:
    """Return the `key` of the entry called `name` in one of the lists of a kubeconfig, such as `users`."""
    for entry in config.get(group) or ():
        if entry.get("name") == name:
            section: dict[str, Any] = entry.get(key) or {}
            return section
    raise AccessError(f"there is no {key} named {name!r}")


def _access_from_entries(
    directory: Path, cluster: dict[str, Any], user: dict[str, Any], namespace: str
) -> Access:
    """Build the access from a kubeconfig's cluster and user entries. Their file paths are relative to `directory`."""
    unsupported = sorted(
        _UNSUPPORTED_USER_KEYS.intersection(user) | _UNSUPPORTED_CLUSTER_KEYS.intersection(cluster)
    )
    if unsupported:
        raise AccessError(
            f"{', '.join(unsupported)} is not supported; use a certificate, a token or a tokenFile (kubectl create token)"
        )
    server = str(cluster["server"]).rstrip("/")
    token = None
    if user.get("tokenFile"):
        token = BearerToken(path=directory / user["tokenFile"])
        token.current()  # raises now if there is no token
    elif user.get("token"):
        token = BearerToken(text=user["token"])
    tls = _tls_context(directory, cluster, user) if server.startswith("https://") else None
    return Access(server, namespace, tls, token, cluster.get("tls-server-name"))


def _tls_context(directory: Path, cluster: dict[str, Any], user: dict[str, Any]) -> ssl.SSLContext:
    authorities = _inline_or_file_content(directory, cluster, "certificate-authority")
    # Like kubectl, fall back to the system's CAs if the kubeconfig names none.
    context = client_context(ca_pem=authorities.decode("ascii") if authorities else None)
    if cluster.get("insecure-skip-tls-verify"):
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    certificate = _inline_or_file_content(directory, user, "client-certificate")
    key = _inline_or_file_content(directory, user, "client-key")
    if certificate and key:
        # OpenSSL loads certificates and keys only from files. The directory is private and is removed immediately.
        with tempfile.TemporaryDirectory(prefix="strandline-") as private:
            file = Path(private) / "client.pem"
            file.touch(mode=0o600)
            file.write_bytes(certificate + b"\n" + key)
            context.load_cert_chain(file)
    return context


def _inline_or_file_content(directory: Path, section: dict[str, Any], key: str) -> bytes:
    """Return the content of `<key>-data`, or of the file named by `<key>`, relative to the kubeconfig's directory."""
    if section.get(f"{key}-data"):
        try:
            return base64.b64decode(section[f"{key}-data"], validate=True)
        except binascii.Error as error:
            raise AccessError(f"{key}-data is not base64") from error
    if section.get(key):
        return (directory / str(section[key])).read_bytes()
    return b""


def find_access(kubeconfig: str | None = None) -> Access:
    """Return the access from `kubeconfig` if given, else from the pod, else from $KUBECONFIG or ~/.kube/config.

    Raises AccessError.
    """
    if kubeconfig:
        return from_kubeconfig(Path(kubeconfig))
    if os.environ.get("KUBERNETES_SERVICE_HOST"):
        return from_pod()
    paths = [Path(part) for part in os.environ.get("KUBECONFIG", "").split(os.pathsep) if part]
    if len(paths) > 1:
        raise AccessError("KUBECONFIG names several files; name one")
    path = paths[0] if paths else Path.home() / ".kube" / "config"
    if not path.exists():
        raise AccessError(
            f"this process is not in a pod, and there is no kubeconfig at {path}; set KUBECONFIG"
        )
    return from_kubeconfig(path)
