"""Stands in for the kubelets, the container runtime and the provisioner of volumes.

A container is a process with the pod's user, network namespace and mounts. Its root directory has only the binary and
its libraries, and it cannot write there. Resource limits and seccomp profiles are not applied.
"""
import base64
import http.server
import os
import re
import shutil
import ssl
import subprocess
import threading
import time
import urllib.request

from control_plane import MACHINE, path_of
from support import attempt, log, run, spawn, until

HOSTS = [f"host-{index}" for index in range(5)]
PORT = 10250
RESTART_DELAY_S = 2
# If a container has any other field, the test would pass without having tried it.
CONTAINER_FIELDS = {"name", "image", "imagePullPolicy", "args", "env", "ports", "readinessProbe", "volumeMounts"}
CONTAINER_FIELDS |= {"envFrom", "resources", "securityContext", "terminationMessagePath", "terminationMessagePolicy"}
# As in a kubelet, a probe does not verify the certificate.
PROBE_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
PROBE_TLS.check_hostname, PROBE_TLS.verify_mode = False, ssl.CERT_NONE


class Kubelet:
    def __init__(self, api, network, directory, binary, dockerfile):
        self.api, self.network, self.directory = api, network, directory
        self.image = directory / "image"
        self.build_image(binary)
        variables = " ".join(re.findall(r"^ENV (.*)", dockerfile.read_text().replace("\\\n", ""), re.MULTILINE))
        self.image_environment = {"PATH": "/usr/local/bin", **dict(it.split("=", 1) for it in variables.split())}
        # The newest pod of each name, unless it is deleted.
        self.pods = {}
        # The names of the pods whose containers are not started.
        self.held = set()
        # Is called with a pod whose container has exited, and the exit status.
        self.on_exit = lambda pod, status: None
        for host in HOSTS:
            self.register(host)
        self.objects = api.watch("/api/v1/pods", lambda item: Pod(self, item).run())
        api.watch("/api/v1/persistentvolumeclaims", self.provision)
        spawn(self.serve_logs)

    def build_image(self, binary):
        libraries = re.findall(r"(/\S+) \(0x", attempt("ldd", binary)[1])
        # Without this file, the loader finds only the libraries in its default directories.
        libraries.append("/etc/ld.so.cache")
        files = {it: it for it in libraries} | {"/usr/local/bin/vltava": binary, "/etc/resolv.conf": "/etc/resolv.conf"}
        for target, source in files.items():
            path = self.image / target.lstrip("/")
            path.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(source, path)
            path.chmod(0o755)

    def register(self, host):
        capacity = {"cpu": "8", "memory": "32Gi", "pods": "10"}
        status = {"capacity": capacity, "allocatable": capacity, "conditions": [{"type": "Ready", "status": "True"}]}
        status["addresses"] = [{"type": "InternalIP", "address": MACHINE}]
        status["daemonEndpoints"] = {"kubeletEndpoint": {"Port": PORT}}
        metadata = {"name": host, "labels": {"kubernetes.io/hostname": host}}
        self.api.call("POST", "/api/v1/nodes", {"metadata": metadata, "status": status})

    def provision(self, claim):
        """Like a new file system, the volume belongs to root and is not empty."""
        reference = {key: claim["metadata"][key] for key in ("namespace", "name", "uid")}
        path = self.directory / "volumes" / f"{reference['name']}-{reference['uid']}"
        (path / "lost+found").mkdir(0o700, parents=True)
        spec = {"claimRef": reference, "hostPath": {"path": str(path)}, "accessModes": claim["spec"]["accessModes"]}
        spec["capacity"] = claim["spec"]["resources"]["requests"]
        self.api.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": path.name}, "spec": spec})

    def serve_logs(self):
        """The API server asks for /containerLogs/NAMESPACE/POD/CONTAINER."""
        pods = self.pods

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + pods[self.path.split("/")[3]].output().encode())

        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.api.directory / "server.crt", self.api.directory / "server.key")
        server = http.server.HTTPServer((MACHINE, PORT), Handler)
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        server.serve_forever()


class Pod:
    """A pod with one container, from its creation to its deletion."""

    def __init__(self, kubelet, item):
        self.kubelet, self.api, self.item = kubelet, kubelet.api, item
        self.name, self.uid, self.spec = item["metadata"]["name"], item["metadata"]["uid"], item["spec"]
        self.namespace = f"/api/v1/namespaces/{item['metadata']['namespace']}"
        (self.container,) = self.spec["containers"]
        assert set(self.container) <= CONTAINER_FIELDS, set(self.container) - CONTAINER_FIELDS
        assert "initContainers" not in self.spec and not self.spec["enableServiceLinks"]
        self.root = kubelet.directory / "roots" / self.uid
        self.log_path = kubelet.directory / f"{self.name}.log"
        self.process = self.address = self.sandbox = self.environment = self.host = None
        self.log_path.touch()
        self.log_start = self.log_path.stat().st_size
        self.is_ready, self.reporting = False, threading.Lock()

    def current(self):
        return self.kubelet.objects.get(self.uid)

    def is_deleted(self):
        item = self.current()
        return item is None or "deletionTimestamp" in item["metadata"]

    def is_running(self):
        return self.process is not None and self.process.poll() is None

    def output(self):
        """What the newest container has written."""
        return self.log_path.read_bytes()[self.log_start :].decode(errors="replace")

    def run(self):
        self.host = until(f"{self.name} is scheduled", lambda: (self.current() or self.item)["spec"].get("nodeName"))
        self.sandbox, self.address = self.kubelet.network.attach()
        self.mount()
        self.kubelet.pods[self.name] = self
        self.report("Running")
        status = 0
        while not self.is_deleted():
            if self.name not in self.kubelet.held:
                status = self.run_container()
                if self.spec["restartPolicy"] == "Never" or self.is_deleted():
                    break
            time.sleep(RESTART_DELAY_S)
        self.kubelet.network.detach(self.sandbox)
        self.report("Failed" if status else "Succeeded")
        while not self.is_deleted():
            time.sleep(0.5)
        del self.kubelet.pods[self.name]
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}
        self.api.call("DELETE", path_of("pods", self.item), options, tolerated=(404, 409))

    def mount(self):
        shutil.copytree(self.kubelet.image, self.root, copy_function=os.link)
        self.bind("/dev", "/dev")
        self.bind("/proc", "/proc")
        volumes = {it["name"]: it for it in self.spec["volumes"]}
        group = self.spec["securityContext"]["fsGroup"]
        for mount in self.container["volumeMounts"]:
            volume, target = volumes[mount["name"]], mount["mountPath"]
            if secret := volume.get("secret"):
                directory = self.root / target.lstrip("/")
                directory.mkdir(parents=True)
                files = self.api.call("GET", f"{self.namespace}/secrets/{secret['secretName']}")["data"]
                for key, value in files.items():
                    (directory / key).write_bytes(base64.b64decode(value))
                    (directory / key).chmod(secret["defaultMode"])
                    os.chown(directory / key, 0, group)
            else:
                claim = f"{self.namespace}/persistentvolumeclaims/{volume['persistentVolumeClaim']['claimName']}"
                source = self.kubelet.directory / "volumes" / self.api.call("GET", claim)["spec"]["volumeName"]
                os.chown(source, 0, group)
                source.chmod(0o2775)
                self.bind(source, target)

    def bind(self, source, target):
        path = self.root / target.lstrip("/")
        path.mkdir(parents=True)
        run("mount", "--bind", source, path)

    def resolve_environment(self):
        """As in a kubelet, a ConfigMap is read each time that the container starts."""
        metadata, variables = self.item["metadata"], {}
        fields = {f"metadata.labels['{key}']": value for key, value in metadata["labels"].items()}
        fields["metadata.name"] = self.name
        for source in self.container.get("envFrom", []):
            secret = self.api.call("GET", f"{self.namespace}/secrets/{source['secretRef']['name']}")
            variables |= {key: base64.b64decode(value).decode() for key, value in secret["data"].items()}
        for variable in self.container.get("env", []):
            source = variable.get("valueFrom", {})
            if key := source.get("configMapKeyRef"):
                value = self.api.call("GET", f"{self.namespace}/configmaps/{key['name']}")["data"][key["key"]]
            elif field := source.get("resourceFieldRef"):
                kind, resource = field["resource"].split(".")
                quantity = self.container["resources"][kind][resource]
                value = str(int(quantity[:-2]) << {"Mi": 20, "Gi": 30}[quantity[-2:]])
            elif source:
                value = fields[source["fieldRef"]["fieldPath"]]
            else:
                value = expand(variable["value"], variables)
            variables[variable["name"]] = value
        return self.kubelet.image_environment | {"KUBERNETES_SERVICE_HOST": "10.96.0.1"} | variables

    def command(self, arguments):
        """Each of these programs replaces itself with the next one, so signals reach the last."""
        user = self.spec["securityContext"]
        identity = [f"--userspec=+{user['runAsUser']}:+{user['runAsGroup']}", f"--groups=+{user['fsGroup']}"]
        network = [shutil.which("nsenter"), f"--net=/run/netns/{self.sandbox}"]
        return [*network, shutil.which("chroot"), *identity, self.root, "vltava", *arguments]

    def execute(self, *arguments):
        """Like `kubectl exec POD -- vltava ARGUMENTS`."""
        return run(*self.command(arguments), env=self.environment)

    def run_container(self):
        """Returns the exit status."""
        self.environment = self.resolve_environment()
        command = self.command([expand(it, self.environment) for it in self.container["args"]])
        with open(self.log_path, "ab") as file:
            self.log_start = file.tell()
            self.process = subprocess.Popen(command, env=self.environment, stdout=file, stderr=file)
        log(f"  {self.name} starts on {self.host}")
        if "readinessProbe" in self.container:
            spawn(self.probe_while_running, self.process)
        kill_at = None
        while self.is_running():
            if kill_at is None and self.is_deleted():
                log(f"  {self.name} gets SIGTERM")
                self.process.terminate()
                kill_at = time.monotonic() + self.spec["terminationGracePeriodSeconds"]
            if kill_at is not None and time.monotonic() > kill_at:
                self.process.kill()
            time.sleep(0.05)
        log(f"  {self.name} exits with {self.process.returncode}")
        self.kubelet.on_exit(self, self.process.returncode)
        self.report("Running")
        return self.process.returncode

    def passes(self, probe):
        request = probe["httpGet"]
        port = next(it["containerPort"] for it in self.container["ports"] if it["name"] == request["port"])
        url = f"{request['scheme'].lower()}://{self.address}:{port}{request['path']}"
        try:
            with urllib.request.urlopen(url, context=PROBE_TLS, timeout=probe["timeoutSeconds"]):
                return True
        except OSError:
            return False

    def probe_while_running(self, process):
        probe, failed = self.container["readinessProbe"], 0
        while process.poll() is None:
            failed = 0 if self.passes(probe) else failed + 1
            is_ready = failed == 0 or (self.is_ready and failed < probe["failureThreshold"])
            if is_ready != self.is_ready and process.poll() is None:
                log(f"  {self.name} is {'ready' if is_ready else 'not ready'}")
                self.report("Running", is_ready)
            time.sleep(probe["periodSeconds"])

    def report(self, phase, is_ready=False):
        with self.reporting:
            self.is_ready = is_ready and self.is_running()
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            conditions = [{"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": now}]
            status = {"phase": phase, "conditions": conditions, "podIP": self.address, "podIPs": [{"ip": self.address}]}
            # With the uid, a new pod of the same name is not changed.
            change = {"metadata": {"uid": self.uid}, "status": status}
            self.api.call("PATCH", path_of("pods", self.item) + "/status", change, tolerated=(404, 409))


def expand(text, variables):
    return re.sub(r"\$\((\w+)\)", lambda match: variables.get(match[1], match[0]), text)
