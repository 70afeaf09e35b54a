"""An installation of the chart, and what an operator can do with it."""
import json
import secrets

from network import HOSTNAME
from support import DEADLINE_S, attempt, issue_certificate, until

NAME, EXTERNAL_DOMAIN = "vltava", "kafka.example"


class Release:
    """Has a namespace of its own, in which Kubernetes enforces its strictest standard for pods."""

    def __init__(self, kubelet, chart, namespace):
        self.kubelet, self.api, self.chart, self.namespace = kubelet, kubelet.api, chart, namespace
        self.path = f"/api/v1/namespaces/{namespace}"
        self.values = {"image": "localhost/vltava:test", "existingSecret": NAME, "replicas": 3}
        # Five nodes and the control plane share one machine, and may pause for more than a second.
        self.values["settings"] = {"cluster.node.timeout.ms": 4000}
        self.login = {}
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.api.call("POST", "/api/v1/namespaces", {"metadata": {"name": namespace, "labels": labels}})
        self.create_secret(NAME, {"cluster.secret": secrets.token_hex(32)})

    def create_secret(self, name, files):
        self.api.call("POST", f"{self.path}/secrets", {"metadata": {"name": name}, "stringData": files})

    def secure(self, directory):
        """Adds TLS, a login and external access, with the names that the guide asks for."""
        directory.mkdir()
        hosts = [self.host(NAME), self.host(f"*.{NAME}-headless"), f"*.{EXTERNAL_DOMAIN}"]
        issue_certificate(directory, "tls", [f"DNS:{it}" for it in hosts])
        self.create_secret("tls", {it: (directory / it).read_text() for it in ("tls.crt", "tls.key", "ca.crt")})
        password = secrets.token_hex()
        module = "org.apache.kafka.common.security.scram.ScramLoginModule"
        self.login = {"security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-512"}
        properties = self.login | {
            "sasl.jaas.config": f'{module} required username="admin" password="{password}";',
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": "/etc/vltava/tls/ca.crt",
        }
        text = "".join(f"{key}={value}\n" for key, value in properties.items())
        self.api.call("PATCH", f"{self.path}/secrets/{NAME}", {"stringData": {"admin.properties": text}})
        self.login |= {"sasl.username": "admin", "sasl.password": password, "ssl.ca.location": f"{directory}/ca.crt"}
        external = {"domain": EXTERNAL_DOMAIN, "annotations": {HOSTNAME: f"$(POD_NAME).{EXTERNAL_DOMAIN}"}}
        self.values |= {"tlsSecret": "tls", "external": external}

    def add_store(self):
        """Adds a directory as the store. It ignores the values for a bucket, which only have to reach the pods."""
        spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        self.api.call("POST", f"{self.path}/persistentvolumeclaims", {"metadata": {"name": "store"}, "spec": spec})
        self.create_secret("credentials", {"AWS_REGION": "test"})
        self.create_secret("store-ca", {"ca.crt": "certificate"})
        bucket = {"endpoint": "https://store.example", "caSecret": "store-ca", "credentialsSecret": "credentials"}
        self.values["store"] = {"url": "/store", "restoreUrls": ["/store"], "existingClaim": "store"} | bucket
        self.values["serviceAccount"] = {"annotations": {"example.com/role": "backup"}}

    def host(self, service):
        return self.kubelet.network.name_of(service, {"namespace": self.namespace})

    def internal_client(self):
        return self.login | {"bootstrap.servers": f"{self.host(NAME)}:9092"}

    def external_client(self):
        addresses = [f"{NAME}-{index}.{EXTERNAL_DOMAIN}:9094" for index in range(3)]
        return self.login | {"bootstrap.servers": ",".join(addresses)}

    def try_helm(self, *arguments, values=None):
        options = ["--kubeconfig", self.api.kubeconfig, "--namespace", self.namespace, f"--timeout={DEADLINE_S}s"]
        return attempt("helm", *arguments, *options, input=json.dumps(values))

    def try_apply(self, **changes):
        """Installs or upgrades, without waiting for the pods. Returns Helm's exit status and output."""
        values = self.values | changes
        status, output = self.try_helm("upgrade", "--install", NAME, self.chart, "--values=-", values=values)
        if status == 0:
            self.values = values
        return status, output

    def apply(self, **changes):
        status, output = self.try_apply(**changes)
        assert status == 0, output
        return output

    def deployed_revision(self):
        """Helm stores each revision in a Secret."""
        [item] = self.api.call("GET", f"{self.path}/secrets?labelSelector=owner=helm,status=deployed")["items"]
        return item["metadata"]["labels"]["version"]

    def uninstall(self):
        status, output = self.try_helm("uninstall", NAME)
        assert status == 0, output
        until("all pods are gone", lambda: not self.brokers())

    def brokers(self):
        """The pods that a kubelet has, by node id."""
        pods = {it.name.removeprefix(f"{NAME}-"): it for it in self.kubelet.pods.copy().values()}
        return {int(index): pod for index, pod in pods.items() if index.isdigit()}

    def uids(self):
        return {index: pod.uid for index, pod in self.brokers().items()}

    def await_rollout(self):
        """Like `kubectl rollout status`."""
        def is_complete():
            item = self.api.call("GET", f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/{NAME}")
            counts = {item["status"].get(it) for it in ("replicas", "readyReplicas", "updatedReplicas")}
            is_observed = item["status"].get("observedGeneration") == item["metadata"]["generation"]
            return is_observed and counts == {item["spec"]["replicas"]}

        def are_all_ready():
            return all(it.is_ready and not it.is_deleted() for it in self.brokers().values())

        until("the rollout is complete", lambda: are_all_ready() and is_complete())

    def vltava(self, *arguments):
        return self.brokers()[0].execute(*arguments)

    def delete_claim(self, index):
        self.api.call("DELETE", f"{self.path}/persistentvolumeclaims/data-{NAME}-{index}")

    def delete_pod(self, index):
        self.api.call("DELETE", f"{self.path}/pods/{NAME}-{index}")

    def may_evict(self, index):
        pod = f"{NAME}-{index}"
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        path = f"{self.path}/pods/{pod}/eviction?dryRun=All"
        return self.api.call("POST", path, eviction, tolerated=(429,))["code"] != 429
