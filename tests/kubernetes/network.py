"""Stands in for the pod network, the cluster's DNS server and the load balancers.

An address is never used twice, packets to an unused one vanish, and DNS answers are out of date.
"""
import collections
import ipaddress
import socket
import struct
import time
from pathlib import Path

from control_plane import MACHINE, path_of
from support import run, spawn

DNS_DELAY_S = 3
# The annotation of a Service that gives its load balancer a name.
HOSTNAME = "external-dns.alpha.kubernetes.io/hostname"
TYPE_A, NO_SUCH_NAME = 1, 3


def ip(*commands, namespace=None):
    run("ip", *(["-netns", namespace] if namespace else []), "-batch", "-", input="\n".join(commands))


def set_up_machine():
    """Must run in new network and mount namespaces."""
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    ip("link set lo up", f"address add {MACHINE}/32 dev lo")
    # The other end drops all frames, because they are not addressed to it.
    ip("link add name uplink type veth peer name nowhere", "link set uplink arp off up", "link set nowhere up")
    ip(f"route add default dev uplink src {MACHINE}")
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    Path("/run/names").write_text(f"nameserver {MACHINE}\n")
    # It may be a link into /run, which is empty now.
    resolver = Path("/etc/resolv.conf").resolve()
    if resolver.is_relative_to("/run"):
        resolver.parent.mkdir(parents=True, exist_ok=True)
        resolver.touch()
    run("mount", "--bind", "/run/names", resolver)


class Network:
    def __init__(self, api):
        self.api, self.cluster_domain = api, "cluster.local"
        self.pod_addresses = collections.deque(ipaddress.ip_network("10.244.0.0/22").hosts())
        self.public_addresses = collections.deque(ipaddress.ip_network("192.0.2.0/24").hosts())
        self.services = api.watch("/api/v1/services", self.add_load_balancer)
        self.slices = api.watch("/apis/discovery.k8s.io/v1/endpointslices")
        self.published = {}
        spawn(self.publish_names)
        spawn(self.serve_names)

    def attach(self):
        """Returns the name of a new network namespace, and its address."""
        address = self.pod_addresses.popleft()
        name = f"pod{int(address):x}"
        ip(f"netns add {name}", f"link add name {name} type veth peer name eth0 netns {name}")
        ip(f"link set {name} up", f"route add {address}/32 dev {name} src {MACHINE}")
        routes = [f"route add {MACHINE}/32 dev eth0", f"route add default via {MACHINE}"]
        ip("link set lo up", "link set eth0 up", f"address add {address}/32 dev eth0", *routes, namespace=name)
        return name, str(address)

    def detach(self, name):
        ip(f"link delete {name}", f"netns delete {name}")

    def add_load_balancer(self, service):
        """kube-proxy forwards what is sent to the address."""
        if service["spec"]["type"] == "LoadBalancer":
            status = {"loadBalancer": {"ingress": [{"ip": str(self.public_addresses.popleft())}]}}
            self.api.call("PATCH", path_of("services", service) + "/status", {"status": status})

    def current_names(self):
        names = {}
        for service in list(self.services.values()):
            metadata = service["metadata"]
            if service["spec"]["clusterIP"] != "None":
                names[self.name_of(metadata["name"], metadata)] = service["spec"]["clusterIP"]
            for ingress in service["status"]["loadBalancer"].get("ingress", []):
                names[metadata["annotations"][HOSTNAME]] = ingress["ip"]
        for piece in list(self.slices.values()):
            domain = self.name_of(piece["metadata"]["labels"]["kubernetes.io/service-name"], piece["metadata"])
            for endpoint in piece.get("endpoints") or []:
                if "hostname" in endpoint and endpoint["conditions"]["ready"]:
                    names[f"{endpoint['hostname']}.{domain}"] = endpoint["addresses"][0]
        return names

    def name_of(self, service, metadata):
        return f"{service}.{metadata['namespace']}.svc.{self.cluster_domain}"

    def publish_names(self):
        waiting = collections.deque()
        while True:
            waiting.append(self.current_names())
            if len(waiting) > 2 * DNS_DELAY_S:
                self.published = waiting.popleft()
            time.sleep(0.5)

    def serve_names(self):
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
            server.bind((MACHINE, 53))
            while True:
                query, client = server.recvfrom(512)
                server.sendto(response_to(query, self.published), client)


def response_to(query, names):
    """The response to a query with one question (RFC 1035)."""
    labels, at = [], 12
    while length := query[at]:
        labels.append(query[at + 1 : at + 1 + length].decode())
        at += 1 + length
    (kind,) = struct.unpack_from("!H", query, at + 1)
    address, record = names.get(".".join(labels).lower()), b""
    if address and kind == TYPE_A:
        # 0xC00C points to the name in the question.
        record = struct.pack("!HHHIH", 0xC00C, TYPE_A, 1, 0, 4) + socket.inet_aton(address)
    header = struct.pack("!HHHHH", 0x8580 | (0 if address else NO_SUCH_NAME), 1, bool(record), 0, 0)
    return query[:2] + header + query[12 : at + 5] + record
