"""The commands behind `make kind`, `make kind-down` and `make e2e-kind`.

`images` saves the images of the tests, so that several machines can share one build.
`check` and `down` run before the virtual environment exists, so they import only the standard library.
"""

import argparse
import sys

from e2e.kind.cluster import QUICKSTART, KindCluster, require_tools
from e2e.kind.ports import HostPorts
from e2e.kind.programs import SetupError

DEFAULT_PORT = 9092
MAX_BROKERS = 5


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m e2e.kind", allow_abbrev=False)
    parser.add_argument("command", choices=("check", "up", "down", "test", "images"))
    parser.add_argument("--port", type=int, help="first Kafka port on the host")
    parser.add_argument("--archive", default="images.tar", help="the file that `images` writes")
    options, pytest_arguments = parser.parse_known_args()
    if pytest_arguments and options.command != "test":
        parser.error(f"unrecognized arguments: {' '.join(pytest_arguments)}")
    cluster = KindCluster(QUICKSTART)
    if options.command == "down":
        require_tools("docker", "kind")
        cluster.delete()
        return 0
    if options.command == "images":
        from e2e.kind.suite import save_images

        require_tools("docker")
        save_images(options.archive)
        return 0
    require_tools("docker", "kind", "kubectl", "helm")
    if options.command == "test":
        from e2e.kind.suite import run_tests

        return run_tests(options.port, pytest_arguments)
    ports = cluster.choose_ports(options.port, HostPorts(DEFAULT_PORT, MAX_BROKERS))
    if options.command == "up":
        from e2e.kind.quickstart import start

        start(cluster, ports)
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except SetupError as error:
        sys.exit(f"Error: {error}")
    except KeyboardInterrupt:
        print("\nInterrupted. Run the command again to continue.", file=sys.stderr)
        sys.exit(130)
