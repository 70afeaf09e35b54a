"""Kubernetes' own programs: etcd, the API server, the controllers, the scheduler and kube-proxy."""
import json
import secrets
import ssl
import subprocess
import urllib.error
import urllib.request

from support import DEADLINE_S, issue_certificate, run, spawn, until

PROGRAMS = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy"]
# The address of the control plane and of all hosts.
MACHINE = "10.0.0.1"
SERVER = f"https://{MACHINE}:6443"
# Those that act on the chart's objects. The one that watches hosts would miss the heartbeats of a kubelet.
CONTROLLERS = (
    "statefulset,job,disruption,endpointslice,garbagecollector,serviceaccount,"
    "persistentvolume-binder,pvc-protection"
)


class ControlPlane:
    """Starts the programs, and is a client of their API. They end with the test's process namespace."""

    def __init__(self, directory):
        self.directory, self.token = directory, secrets.token_hex()
        self.kubeconfig = directory / "kubeconfig"
        directory.mkdir()
        issue_certificate(directory, "server", [f"IP:{MACHINE}"])
        self.tls = ssl.create_default_context(cafile=directory / "ca.crt")
        self.write_credentials()
        self.start("etcd", "--data-dir=/run/etcd")
        self.start(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            # The cache needs a newer etcd than the one of conda-forge.
            "--watch-cache=false",
            f"--advertise-address={MACHINE}",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--tls-cert-file=server.crt",
            "--tls-private-key-file=server.key",
            "--token-auth-file=tokens",
            "--service-account-issuer=test",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
            "--disable-admission-plugins=TaintNodesByCondition",
            "--kubelet-preferred-address-types=InternalIP",
        )
        until("the API server is ready", self.is_ready)
        client = ["--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0"]
        self.start("kube-controller-manager", *client, f"--controllers={CONTROLLERS}")
        self.start("kube-scheduler", *client)

    def write_credentials(self):
        run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", self.directory / "accounts.key")
        (self.directory / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        config = {
            "clusters": [{"name": "test", "cluster": {"server": SERVER, "certificate-authority": "ca.crt"}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(config))

    def start(self, program, *arguments):
        path = self.directory / f"{program}.log"
        with open(path, "w") as log:
            process = subprocess.Popen([program, *arguments], cwd=self.directory, stdout=log, stderr=log)

        def supervise():
            raise AssertionError(f"{program} exited with {process.wait()}: see {path}")

        spawn(supervise)

    def start_proxy(self, host):
        """One kube-proxy serves all hosts, because they share a network stack."""
        # These would change the kernel's settings outside the test's namespaces.
        unchanged = ["max-per-core=0", "tcp-timeout-established=0", "tcp-timeout-close-wait=0"]
        options = [f"--conntrack-{it}" for it in unchanged] + ["--oom-score-adj=0"]
        self.start("kube-proxy", "--kubeconfig=kubeconfig", f"--hostname-override={host}", *options)

    def is_ready(self):
        try:
            with self.open("GET", "/readyz"):
                return True
        except OSError:
            return False

    def open(self, method, path, body=None, timeout=DEADLINE_S):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(SERVER + path, data, headers, method=method)
        return urllib.request.urlopen(request, context=self.tls, timeout=timeout)

    def call(self, method, path, body=None, tolerated=()):
        """Returns the response. After an HTTP status in `tolerated`, that is a Status with the field `code`."""
        try:
            with self.open(method, path, body) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            status = json.load(error)
            assert error.code in tolerated, f"{method} {path}: {status}"
            return status

    def watch(self, path, on_added=None):
        """Returns the objects of a collection by their uid, and keeps that dictionary up to date."""
        objects = {}

        def follow():
            with self.open("GET", f"{path}?watch=true&timeoutSeconds=86400", timeout=None) as events:
                for event in map(json.loads, events):
                    assert event["type"] != "ERROR", f"{path}: {event}"
                    uid = event["object"]["metadata"]["uid"]
                    if event["type"] == "DELETED":
                        del objects[uid]
                    else:
                        objects[uid] = event["object"]
                    if event["type"] == "ADDED" and on_added:
                        spawn(on_added, event["object"])
            raise AssertionError(f"the watch of {path} has ended")

        spawn(follow)
        return objects


def path_of(kind, item):
    """The path of an object of the core API, such as one of the kind `pods`."""
    return f"/api/v1/namespaces/{item['metadata']['namespace']}/{kind}/{item['metadata']['name']}"
