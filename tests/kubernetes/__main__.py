"""Tests the Helm chart against Kubernetes' own controllers, with stand-ins for the kubelet, DNS and volumes.

changes    under load: install, roll, roll with a pod down, lose each volume, 3 to 5 to 3 nodes, uninstall.
reinstall  invalid values; uninstall, and install again with other DNS names.
restore    back up to a shared volume, lose all other volumes, and restore.

No acknowledged record may be lost, and no node may stop while another one is not ready. It needs root, and runs in
network, mount and process namespaces of its own, so nothing outlives it. The status is 1 after a failure.
"""
import argparse
import os
import shutil
import signal
import sys
import traceback
from pathlib import Path

import scenarios
from control_plane import PROGRAMS, ControlPlane
from kubelet import HOSTS, Kubelet
from network import Network, set_up_machine
from support import failures, log

PACKAGING = Path(__file__).resolve().parents[2] / "broker/packaging"
IN_NAMESPACE = "VLTAVA_KUBERNETES_IN_NAMESPACE"
TOOLS = [*PROGRAMS, "helm", "openssl", "ip", "iptables", "unshare", "nsenter", "chroot", "mount", "ldd"]


def parse_options():
    parser = argparse.ArgumentParser("kubernetes", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--binary", type=Path, required=True, help="the program vltava")
    parser.add_argument("--directory", type=Path, required=True, help="a new or empty one, for data and logs")
    parser.add_argument("--chart", type=Path, default=PACKAGING / "helm/vltava", help="a directory or an archive")
    parser.add_argument("--only", nargs="+", choices=scenarios.ALL, default=scenarios.ALL, metavar="NAME")
    options = parser.parse_args()
    if missing := [it for it in TOOLS if not shutil.which(it)]:
        parser.error(f"cannot find {', '.join(missing)}: see docs/internals/tests.md")
    if not options.binary.is_file():
        parser.error(f"{options.binary} is not a file")
    if options.directory.exists() and any(options.directory.iterdir()):
        parser.error(f"{options.directory} is not empty")
    if os.geteuid() != 0:
        parser.error("it needs root")
    return options


def test(options):
    directory = options.directory.resolve()
    directory.mkdir(parents=True, exist_ok=True)
    set_up_machine()
    log("start the control plane")
    api = ControlPlane(directory / "control-plane")
    kubelet = Kubelet(api, Network(api), directory / "pods", options.binary, PACKAGING / "Dockerfile")
    api.start_proxy(HOSTS[0])
    for name, scenario in scenarios.ALL.items():
        if name in options.only:
            log(f"== {name}")
            scenario(kubelet, options.chart.resolve(), directory)
    assert not failures, failures[0]


def main():
    options = parse_options()
    if IN_NAMESPACE not in os.environ:
        namespaces = ["--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
        # The namespace has no route to a proxy.
        environment = {key: value for key, value in os.environ.items() if not key.lower().endswith("_proxy")}
        os.execvpe("unshare", ["unshare", *namespaces, sys.executable, *sys.argv], environment | {IN_NAMESPACE: "1"})
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    os.umask(0o022)
    try:
        test(options)
    except (Exception, KeyboardInterrupt):
        print(f"{traceback.format_exc()}FAILED: the logs are in {options.directory}", flush=True)
        # Clients would wait for their nodes.
        os._exit(1)
    print("passed", flush=True)
    os._exit(0)


main()
