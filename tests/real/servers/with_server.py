"""Runs a command next to a real server that listens on loopback, uses a temporary directory and stops with the command.

    python -m tests.real.servers.with_server kubernetes COMMAND ARGUMENT...
    python -m tests.real.servers.with_server s3 COMMAND ARGUMENT...

The command finds an API server without nodes through KUBECONFIG, or MinIO through AWS_ENDPOINT_URL_S3, AWS_ACCESS_KEY_ID,
AWS_SECRET_ACCESS_KEY and S3_BUCKET. To get both servers, nest the two invocations.

If the environment already names a server, that server is used and left running. The variables are
STRANDLINE_TEST_KUBECONFIG or KUBECONFIG (a cluster in which CRDs and namespaces may be created) and AWS_ENDPOINT_URL_S3.
With K8S_LAB and KUBE_ASSETS, `e2e/lab/run` starts the API server.

Programs are looked up in the directory KUBE_ASSETS and on the PATH. If micromamba is installed, missing programs are
downloaded once from conda-forge into `.cache/programs`. Exit status 69 means that no server is available and the command
was not run.
"""

import contextlib
import fcntl
import os
import re
import secrets
import shlex
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

from tests.real.ports import reserve_ports
from tests.real.urls import read_url

PROGRAMS = Path(__file__).resolve().parents[3] / ".cache" / "programs"
UNAVAILABLE = 69  # EX_UNAVAILABLE of sysexits.h
_READY_S = 120.0
_END_S = 20.0


class NoServerError(Exception):
    """No server can be started on this machine. The message says what to do."""


def main() -> int:
    if len(sys.argv) < 3 or sys.argv[1] not in SERVERS:
        print(__doc__, file=sys.stderr)
        return 2
    try:
        with SERVERS[sys.argv[1]]() as variables:
            return run(sys.argv[2:], variables)
    except NoServerError as error:
        print(f"with_server: {error}", file=sys.stderr)
        return UNAVAILABLE


def run(command: list[str], variables: Mapping[str, str]) -> int:
    """Run the command to completion, even if interrupted, and return its exit status as a shell does."""
    with subprocess.Popen(command, env={**os.environ, **variables}) as process:
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches the command, which handles it
        signal.signal(signal.SIGTERM, lambda *_: process.terminate())
        status = process.wait()
    return 128 - status if status < 0 else status


@contextlib.contextmanager
def kubernetes() -> Iterator[dict[str, str]]:
    """Provide an API server through the variable KUBECONFIG. Raises NoServerError."""
    given = os.environ.get("STRANDLINE_TEST_KUBECONFIG") or os.environ.get("KUBECONFIG")
    laboratory = os.environ.get("K8S_LAB")
    if given:
        yield {"KUBECONFIG": given}
    elif laboratory and os.access(Path(os.environ.get("KUBE_ASSETS", "")) / "kube-apiserver", os.X_OK):
        with _in_the_laboratory(laboratory) as variables:
            yield variables
    else:
        with own_api_server() as kubeconfig:
            yield {"KUBECONFIG": str(kubeconfig)}


@contextlib.contextmanager
def own_api_server() -> Iterator[Path]:
    """Run a new API server without nodes, and yield its kubeconfig file. Raises NoServerError."""
    etcd, api_server, openssl = programs("etcd", "kube-apiserver=kubernetes-server", "openssl")
    with (
        tempfile.TemporaryDirectory(prefix="strandline-kubernetes-") as name,
        contextlib.ExitStack() as stack,
    ):
        folder = Path(name)
        # etcd listens on Unix sockets in the directory. It has one member and disposable data, so it needs no fsync.
        client, peer = "unix://client:0", "unix://peer:0"
        stack.enter_context(
            _process(
                folder, etcd, "--data-dir=etcd", "--unsafe-no-fsync", "--log-level=warn", "--logger=zap",
                f"--listen-client-urls={client}", f"--advertise-client-urls={client}",
                f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}",
                f"--initial-cluster=default={peer}",
            )
        )  # fmt: skip
        stack.enter_context(_api_server(folder, api_server, openssl, client))
        yield folder / "kubeconfig"


@contextlib.contextmanager
def _api_server(folder: Path, program: str, openssl: str, etcd: str) -> Iterator[None]:
    """Run the API server with a self-signed certificate, and write `kubeconfig` for its administrator."""
    accounts, token, port = folder / "accounts.key", secrets.token_urlsafe(32), reserve_ports()
    subprocess.run(
        [openssl, "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", str(accounts)], check=True
    )
    (folder / "tokens").write_text(f"{token},administrator,administrator,system:masters\n")
    address, certificate = f"https://127.0.0.1:{port}", folder / "certificates" / "apiserver.crt"
    (folder / "kubeconfig").write_text(
        f"""\
apiVersion: v1
kind: Config
current-context: test
contexts: [{{name: test, context: {{cluster: test, user: test}}}}]
clusters: [{{name: test, cluster: {{server: "{address}", certificate-authority: "{certificate}"}}}}]
users: [{{name: test, user: {{token: "{token}"}}}}]
"""
    )

    def is_ready() -> bool:
        try:
            tls = ssl.create_default_context(cafile=certificate)
        except OSError:  # the server has not finished writing its certificate
            return False
        request = urllib.request.Request(f"{address}/readyz", headers={"Authorization": f"Bearer {token}"})
        return _answers(request, tls)

    with _process(
        folder, program, f"--etcd-servers={etcd}", "--bind-address=127.0.0.1", f"--secure-port={port}",
        "--cert-dir=certificates", "--token-auth-file=tokens", "--authorization-mode=RBAC",
        "--service-account-issuer=https://kubernetes.default.svc", f"--service-account-key-file={accounts}",
        f"--service-account-signing-key-file={accounts}", is_ready=is_ready,
    ):  # fmt: skip
        yield


@contextlib.contextmanager
def _in_the_laboratory(program: str) -> Iterator[dict[str, str]]:
    """Start the lab's control plane. A control plane that was already running is left running afterwards."""
    runs = re.search(r"kube-apiserver +\d", subprocess.check_output([program, "status"], text=True))
    try:
        exports = subprocess.check_output([program, "up", "--nodes", "0"], text=True)
        words = (word.partition("=") for word in shlex.split(exports) if "=" in word)
        yield {name: value for name, _, value in words}
    finally:
        if not runs:
            subprocess.run([program, "down"], check=True)


@contextlib.contextmanager
def s3() -> Iterator[dict[str, str]]:
    """Provide an S3 server and the name of a bucket for the command to create. Raises NoServerError."""
    bucket = {"S3_BUCKET": os.environ.get("S3_BUCKET", "strandline-test")}
    if os.environ.get("AWS_ENDPOINT_URL_S3"):
        yield bucket
        return
    user, secret = "strandline", secrets.token_urlsafe(24)
    address = f"http://127.0.0.1:{reserve_ports()}"
    with (
        tempfile.TemporaryDirectory(prefix="strandline-s3-") as folder,
        minio(Path(folder), address, user, secret),
    ):
        yield {
            **bucket,
            "AWS_ENDPOINT_URL_S3": address,
            "AWS_ACCESS_KEY_ID": user,
            "AWS_SECRET_ACCESS_KEY": secret,
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
        }


def minio(folder: Path, address: str, user: str, secret: str) -> contextlib.AbstractContextManager[None]:
    """Run MinIO at the URL `address` during a block, with its data below `folder`. Raises NoServerError."""
    (program,) = programs("minio=minio-server")
    return _process(
        folder, program, "server", "--quiet", "--address", address.removeprefix("http://"), "data",
        variables={"MINIO_ROOT_USER": user, "MINIO_ROOT_PASSWORD": secret, "MINIO_BROWSER": "off", "MINIO_UPDATE": "off"},
        # `health/ready` already succeeds while MinIO still rejects requests as not initialized.
        is_ready=lambda: _answers(urllib.request.Request(f"{address}/minio/health/cluster")),
    )  # fmt: skip


SERVERS = {"kubernetes": kubernetes, "s3": s3}


def programs(*wanted: str) -> list[str]:
    """Return the paths of programs, each `NAME` or `NAME=PACKAGE`. Raises NoServerError."""
    packages = {name: package or name for name, _, package in (one.partition("=") for one in wanted)}
    places = os.pathsep.join([os.environ.get("KUBE_ASSETS", ""), os.environ["PATH"]])
    found = {name: shutil.which(name, path=places) for name in packages}
    missing = [package for name, package in packages.items() if found[name] is None]
    folder = install(missing) if missing else None
    return [path or f"{folder}/{name}" for name, path in found.items()]


def install(packages: list[str]) -> Path:
    """Return the directory with the programs of these packages. The first call installs them."""
    micromamba, names = shutil.which("micromamba"), " ".join(packages)
    if micromamba is None:
        raise NoServerError(
            f"{names}: install micromamba, which brings them, or name a server: see {__file__}"
        )
    PROGRAMS.mkdir(parents=True, exist_ok=True)
    folder = PROGRAMS / "-".join(packages).replace("=", "-")  # `env` takes a path with "=" for a variable
    with (PROGRAMS / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "complete").exists():
            shutil.rmtree(folder, ignore_errors=True)
            print(f"with_server: fetching {names} from conda-forge", file=sys.stderr)
            command = [micromamba, "create", "-y", "-q", "-p", str(folder), "-c", "conda-forge", *packages]
            if subprocess.run(command, stdout=sys.stderr, check=False).returncode:
                raise NoServerError(f"{names}: micromamba could not install them from conda-forge")
            (folder / "complete").touch()
    return folder / "bin"


@contextlib.contextmanager
def _process(
    folder: Path,
    program: str,
    *arguments: str,
    variables: Mapping[str, str] | None = None,
    is_ready: Callable[[], bool] = lambda: True,
) -> Iterator[None]:
    """Run a server in `folder` and yield once it is ready. Raises RuntimeError with the last lines of its log."""
    log = folder / f"{Path(program).name}.log"
    with log.open("wb") as output, subprocess.Popen(
        [program, *arguments], cwd=folder, env={**os.environ, **(variables or {})},
        stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True,
    ) as process:  # fmt: skip
        try:
            deadline = time.monotonic() + _READY_S
            while not is_ready():
                if process.poll() is not None or time.monotonic() > deadline:
                    raise RuntimeError(f"{program} is not ready:\n{log.read_text(errors='replace')[-4000:]}")
                time.sleep(0.1)
            yield
        finally:
            process.terminate()
            try:
                process.wait(_END_S)
            except subprocess.TimeoutExpired:
                process.kill()


def _answers(request: urllib.request.Request, tls: ssl.SSLContext | None = None) -> bool:
    try:
        read_url(request, timeout_s=5, tls=tls)
    except OSError:
        return False
    return True


if __name__ == "__main__":
    sys.exit(main())
