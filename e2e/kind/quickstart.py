"""`make kind`: a tiered Cluster on one kind node, checked with a record from the host. Every step can be repeated."""

import json
import secrets
import shlex
import sys
from pathlib import Path

from e2e.environment import EVERY_SOURCE, INSIDE_LISTENER, OPEN
from e2e.kind import workloads
from e2e.kind.cluster import KindCluster
from e2e.kind.ports import KAFKA_NODE_PORT, LOOPBACK, PAGE_NODE_PORT, HostPorts
from e2e.kind.programs import SetupError, announce, run
from e2e.kind.workloads import Object, get, image_of, is_ready
from e2e.names import DEPLOYMENT, SYSTEM

CLUSTER, TOPIC = "tiered", "history"
_BROKERS = {"strandline.io/cluster": CLUSTER}
_PROGRAM = str(Path(sys.executable).with_name("strandline"))
_SEGMENT_MS = 10_000


def start(cluster: KindCluster, ports: HostPorts) -> None:
    """Raises SetupError."""
    cluster.build_image("strandline", ".", "--build-arg=STRANDLINE_COMPILE=0")  # saves minutes
    cluster.start(ports)
    example = workloads.render_example(cluster)
    workloads.start_s3_server(cluster, example)
    image = cluster.load_built_image("strandline")
    _install_chart(cluster, image)
    workloads.wait_for_bucket(cluster)
    announce(f"Applying the Cluster {CLUSTER} and the Topic {TOPIC}")
    workloads.apply(cluster, *adapt_example(example, ports))
    workloads.wait(cluster, lambda: _pending_brokers(cluster, image))
    workloads.wait(cluster, lambda: _pending_route(ports))
    offset = _write_and_read(ports)
    announce(f"Waiting for the segment in the bucket; segment.ms seals it after {_SEGMENT_MS // 1000} s")
    workloads.wait(cluster, lambda: _pending_upload(cluster, offset))
    print(_in_broker(cluster, "tier", "ls", "--topic", TOPIC))
    announce("Ready")
    print(_next_steps(cluster, ports))


def adapt_example(example: dict[str, Object], ports: HostPorts) -> list[Object]:
    """Return the example's Cluster and Topic, changed for clients on the host, and a Service for the web page."""
    cluster, topic = example["Cluster"], example["Topic"]
    host_listener = {
        "name": "HOST",
        "port": 9094,
        "type": "NodePort",
        "nodePort": KAFKA_NODE_PORT,
        # Not `localhost`: clients would try ::1 first, where nothing listens.
        "advertisedHost": LOOPBACK,
        "advertisedPort": ports.kafka,
        **OPEN,
    }
    cluster["spec"]["listeners"] = [INSIDE_LISTENER, host_listener]
    cluster["spec"]["networkPolicy"] = {"monitoring": EVERY_SOURCE}  # The host opens the web page.
    cluster["spec"]["upgradePolicy"] = "WithOperator"
    # The default is the same, and without the field a repeated run keeps the result of `kubectl scale`.
    del cluster["spec"]["replicas"]
    topic["spec"].setdefault("config", {})["segment.ms"] = str(_SEGMENT_MS)
    return [cluster, topic, workloads.node_port_service("page-host", _BROKERS, "http", PAGE_NODE_PORT)]


def _install_chart(cluster: KindCluster, image: str) -> None:
    announce("Installing the chart")
    repository, _, tag = image.rpartition(":")
    # Helm never updates CRDs.
    cluster.kubectl("apply", "--server-side", "--force-conflicts", "--filename", "crds")
    cluster.kubectl("wait", "--for=condition=Established", "--timeout=120s", "--filename", "crds")
    # Without --wait, because an interrupted wait leaves the release locked.
    cluster.helm(
        "upgrade", "--install", "strandline", "charts/strandline", "--namespace", SYSTEM, "--create-namespace",
        "--skip-crds", "--set", "operator.replicas=1",
        "--set-string", f"image.repository={repository},image.tag={tag},image.pullPolicy=Never",
    )  # fmt: skip

    def pending() -> str:
        pods = get(cluster, "pods", "--namespace", SYSTEM).get("items", [])
        pods = [pod for pod in pods if pod["metadata"]["name"].startswith(DEPLOYMENT)]
        done = pods and all(is_ready(pod) and image_of(pod) == image for pod in pods)
        return "" if done else workloads.describe_pods(pods, image)

    workloads.wait(cluster, pending)


def _pending_brokers(cluster: KindCluster, image: str) -> str:
    """Return what is not ready yet, or an empty string when all brokers serve with this image."""
    found = get(cluster, f"clusters.strandline.io/{CLUSTER}", f"topics.strandline.io/{TOPIC}")["items"]
    selector = ",".join(f"{key}={value}" for key, value in _BROKERS.items())
    pods = get(cluster, "pods", "--selector", selector).get("items", [])
    spec = found[0]["spec"]
    wanted_image = spec.get("image", image)
    if len(pods) < spec["replicas"] or not all(
        is_ready(pod) and image_of(pod) == wanted_image for pod in pods
    ):
        return workloads.describe_pods(pods, wanted_image)
    return ", ".join(
        f"{obj['kind']} {obj['metadata']['name']} is not ready" for obj in found if not is_ready(obj)
    )


def _pending_route(ports: HostPorts) -> str:
    """Return why the host cannot reach the brokers yet. kube-proxy adds a pod to its node port after the pod is ready."""
    try:
        run(_PROGRAM, "topics", "describe", TOPIC, "--server", f"localhost:{ports.kafka}")
    except SetupError as error:
        return str(error).splitlines()[-1]
    return ""


def _write_and_read(ports: HostPorts) -> int:
    """Write a record from the host, read it back, and return its offset."""
    server = f"localhost:{ports.kafka}"
    announce(f"Writing a record to {server} and reading it back")
    key = secrets.token_hex(4)
    common = (TOPIC, "--server", server, "--partition", "0", "--key", key)
    run(_PROGRAM, "produce", *common, stdin="hello from make kind\n")
    lines = run(_PROGRAM, "consume", *common, "--from", "10m", "--json").splitlines()
    if not lines:
        raise SetupError(f"the record with the key {key} was acknowledged, but {TOPIC} does not return it")
    record = json.loads(lines[0])
    print(f"       {TOPIC}-0, offset {record['offset']}: {record['value']}", flush=True)
    return record["offset"]


def _pending_upload(cluster: KindCluster, offset: int) -> str:
    listing = json.loads(_in_broker(cluster, "tier", "ls", "--topic", TOPIC, "--json"))
    uploaded = any(
        partition["partition"] == 0 and (partition["endOffset"] or 0) > offset
        for stored in listing["clusters"]
        for topic in stored["topics"]
        for partition in topic["partitions"]
    )
    return "" if uploaded else f"offset {offset} is only on the brokers' volumes"


def _in_broker(cluster: KindCluster, *arguments: str) -> str:
    return cluster.kubectl("exec", f"{CLUSTER}-broker-0", "--", "strandline", *arguments)


def _next_steps(cluster: KindCluster, ports: HostPorts) -> str:
    return f"""
Kafka clients connect to localhost:{ports.kafka}. The web page is at http://localhost:{ports.page}/.

Point this shell at the cluster, then write and read:
  export KUBECONFIG={shlex.quote(str(cluster.kubeconfig))} STRANDLINE_SERVER=localhost:{ports.kafka}
  echo 'hello tide' | .venv/bin/strandline produce {TOPIC}
  .venv/bin/strandline consume {TOPIC}
Look at the objects and into the bucket:
  kubectl get clusters.strandline.io,topics.strandline.io,pods
  kubectl exec {CLUSTER}-broker-0 -- strandline tier ls
Restart a broker, or add brokers (the host reaches up to {ports.kafka_count}):
  kubectl delete pod {CLUSTER}-broker-1
  kubectl scale clusters.strandline.io {CLUSTER} --replicas={ports.kafka_count}

After a change of the source, `make kind` updates the pods and keeps the records. `make kind-down` deletes everything."""
