"""Three nodes on free ports of this machine."""
import re
import signal
import socket
import subprocess
import time
import urllib.request

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient

import servers

NODES = (1, 2, 3)
DEADLINE_S = 60
# More than the 10,000 runs of records that a partition may have set aside, which count against it.
WAITING_RECORDS_MAX = 12_000
# Nothing is changed that decides when a finding opens, or whether it is sent.
SETTINGS = {
    "log.retention.check.interval.ms": 5000,
    "group.share.max.waiting.records": WAITING_RECORDS_MAX,
    "auto.create.topics.enable": "false",
    "workers.allow": "http://127.0.0.1:*",
}


def reserve_port():
    """A bound socket that does not listen. It keeps its port from other programs, also while its node is down."""
    reserved = socket.socket()
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reserved.bind(("127.0.0.1", 0))
    return reserved


def address(reserved):
    return f"127.0.0.1:{reserved.getsockname()[1]}"


class Cluster:
    """With `disk_size`, each node has a file system of its own, in memory."""

    def __init__(self, run, name, options, messages, disk_size=None):
        self.run, self.name, self.binary = run, name, options.binary
        self.directory = options.directory / name
        self.ports = {node: {kind: reserve_port() for kind in ("kafka", "admin", "peers")} for node in NODES}
        self.bootstrap = ",".join(self.address(node, "kafka") for node in NODES)
        self.processes = {}
        for node in NODES:
            self.disk(node).mkdir(parents=True)
            if disk_size:
                mount = ["mount", "-t", "tmpfs", "-o", f"size={disk_size}", "tmpfs", self.disk(node)]
                subprocess.run(mount, check=True)
        self.webhook = servers.webhook(run, name, messages)
        (self.directory / "webhook").write_text(self.webhook.url)
        self.admin = AdminClient(self.settings("admin"))
        self.producer = Producer(self.settings("feed", {"linger.ms": 500}))

    def address(self, node, kind):
        return address(self.ports[node][kind])

    def disk(self, node):
        return self.directory / f"disk-{node}"

    def settings(self, client_id, more=None):
        return {"bootstrap.servers": self.bootstrap, "client.id": client_id, "log_level": 0, **(more or {})}

    def start(self, nodes=NODES):
        """Returns when these nodes are healthy."""
        peers = ",".join(f"{node}={self.address(node, 'peers')}" for node in NODES)
        settings = {**SETTINGS, "findings.webhook.file": self.directory / "webhook"}
        for node in nodes:
            command = [self.binary, "serve", "--node-id", str(node), "--peers", peers]
            command += ["--data-dir", self.disk(node) / "data"]
            command += ["--listen", self.address(node, "kafka"), "--admin", self.address(node, "admin")]
            command += [f"--set={key}={value}" for key, value in settings.items()]
            with open(self.directory / f"node-{node}.log", "a") as log:
                self.processes[node] = subprocess.Popen(command, stdout=log, stderr=log)
        deadline = time.monotonic() + DEADLINE_S
        while not all(self.is_healthy(node) for node in nodes):
            assert time.monotonic() < deadline, f"nodes {nodes} of {self.name} are not healthy"
            self.run.wait(0.3)

    def is_healthy(self, node):
        try:
            with urllib.request.urlopen(f"http://{self.address(node, 'admin')}/health", timeout=5):
                return True
        except OSError:
            return False

    def signal(self, node, number):
        self.run.log(f"{self.name}: {number.name} to node {node}")
        self.processes[node].send_signal(number)
        if number in (signal.SIGTERM, signal.SIGKILL):
            self.processes[node].wait(DEADLINE_S)

    def kill(self):
        for process in self.processes.values():
            process.kill()
            process.wait()

    def vltava(self, *arguments):
        """Runs a command, and returns its output."""
        kind, option = ("admin", "--admin") if arguments[0] in ("sql", "worker") else ("kafka", "--bootstrap")
        command = [self.binary, *arguments, option, self.address(1, kind)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S)
        assert done.returncode == 0, f"vltava {' '.join(arguments)}: {done.stdout}{done.stderr}"
        return done.stdout

    def controller(self):
        return int(re.search(r"^(\d+) .* leader\b", self.vltava("cluster", "status"), re.MULTILINE)[1])
