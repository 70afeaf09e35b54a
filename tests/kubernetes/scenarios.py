"""What is done to the releases, and what must hold afterwards."""
import json
import signal
import socket
import struct
import urllib.request

import psycopg

from load import PARTITIONS, RECORDS_PER_S, TOPIC, Reader, Writer
from release import NAME, Release
from support import attempt, log, until

INVALID_KEY = "no.such.key"


class Observer:
    """Judges each exit of a broker, before Kubernetes learns of it.

    All other nodes must be running, and must acknowledge new records in all partitions without this one.
    """

    def __init__(self, release):
        self.release, self.writer = release, None
        # The uids of the pods that the test has killed.
        self.killed = set()
        # The names of the pods that no longer belong to a running cluster.
        self.leaving = set()
        release.kubelet.on_exit = self.judge

    def kill(self, pod):
        """Its container stays down until the name is taken out of `held`."""
        self.release.kubelet.held.add(pod.name)
        self.killed.add(pod.uid)
        pod.process.kill()
        until(f"Kubernetes knows that {pod.name} is down", lambda: not pod.is_ready)

    def judge(self, pod, status):
        brokers = self.release.brokers()
        if pod not in brokers.values() or f"--set={INVALID_KEY}=1" in pod.container["args"]:
            return
        is_killed = pod.uid in self.killed and status == -signal.SIGKILL
        assert is_killed or (status == 0 and pod.is_deleted()), f"{pod.name} exited with {status}:\n{pod.output()}"
        if pod.name in self.leaving:
            return
        running = {index for index, it in brokers.items() if it.is_running() or it is pod}
        down = set(range(self.release.values["replicas"])) - running
        assert not down, f"{pod.name} stopped while the nodes {down} were down"
        self.writer.await_progress()


def install(release, observer):
    release.apply()
    until("all pods exist", lambda: len(release.brokers()) == 3)
    release.await_rollout()
    observer.leaving.clear()
    assert len({pod.host for pod in release.brokers().values()}) == 3
    until("the Service has a name", lambda: release.host(NAME) in release.kubelet.network.published)
    await_redundancy(release)


def await_redundancy(release):
    until("a node can be stopped", lambda: "any single node can be stopped" in release.vltava("cluster", "status"))


def uninstall(release, observer):
    """No node may wait for the others: the stop timeout is longer than the test waits."""
    observer.leaving.update(pod.name for pod in release.brokers().values())
    release.uninstall()


def create_topic(release):
    created = release.vltava("topic", "create", TOPIC, f"--partitions={PARTITIONS}")
    assert "replicas=3" in created, created


def postgres_offers_tls(release):
    """Sends the SSLRequest of PostgreSQL's protocol through the Service."""
    with socket.create_connection((release.host(NAME), 5433), timeout=60) as connection:
        connection.sendall(struct.pack(">II", 8, 80877103))
        return {b"S": True, b"N": False}[connection.recv(1)]


def read_again(settings, acknowledged):
    reader = Reader(settings, "from-the-start")
    reader.expect(acknowledged)
    reader.close()
    log(f"all {len(acknowledged)} acknowledged records are stored once")


def roll(release, observer):
    before = release.uids()
    release.apply(settings=release.values["settings"] | {"log.segment.bytes": 1_000_000_000})
    release.await_rollout()
    assert not set(before.values()) & set(release.uids().values())
    described = release.vltava("config", "describe", "topic", TOPIC, "--key=segment.bytes")
    assert "segment.bytes = 1000000000" in described, described


def roll_back_an_invalid_setting(release, observer):
    before, values = release.uids(), release.values
    release.apply(settings={INVALID_KEY: 1})
    until("pod 2 reports the key", lambda: (pod := release.brokers().get(2)) and INVALID_KEY in pod.output())
    observer.writer.await_progress(5 * RECORDS_PER_S)
    status, output = release.try_helm("rollback", NAME)
    assert status == 0, output
    release.values = values
    release.await_rollout()
    assert [release.uids()[index] for index in (0, 1)] == [before[0], before[1]]


def roll_with_a_pod_down(release, observer):
    before = release.brokers()
    until("the budget allows an eviction", lambda: release.may_evict(2))
    observer.kill(before[0])
    until("the budget rejects an eviction", lambda: not release.may_evict(2))
    release.apply(podAnnotations={"rolled": "again"})
    until("Kubernetes deletes pod 2 in spite of the budget", before[2].is_deleted)
    until("node 2 says why it does not stop", lambda: "waiting to stop" in before[2].output())
    observer.writer.await_progress(10 * RECORDS_PER_S)
    assert before[2].is_running()
    release.kubelet.held.clear()
    release.await_rollout()
    assert not set(before.values()) & set(release.brokers().values())


def lose_each_volume(release, observer):
    """Waits only for the probe between two losses. At the end, no original copy of a record is left."""
    for index in range(3):
        lose_volume(release, observer, index)


def lose_volume(release, observer, index):
    pod = release.brokers()[index]
    observer.kill(pod)
    release.delete_claim(index)
    release.delete_pod(index)
    until(f"{pod.name} is replaced", lambda: release.brokers().get(index, pod) is not pod)
    assert [it.name for it in (release.brokers()[index].root / "data").iterdir()] == ["lost+found"]
    release.kubelet.held.clear()
    release.await_rollout()


def grow_to_five(release, observer):
    before = release.uids()
    release.apply(replicas=5)
    release.await_rollout()
    assert before.items() < release.uids().items(), "scaling has replaced a pod"
    # With so few partitions, the new nodes would get none by themselves.
    release.vltava("cluster", "drain", "1")
    release.vltava("cluster", "drain", "2")
    release.vltava("cluster", "undrain", "1")
    release.vltava("cluster", "undrain", "2")


def shrink_too_early(release, observer):
    before = release.uids()
    for status, output in [release.try_apply(replicas=3), release.try_helm("rollback", NAME, "1")]:
        assert status != 0 and "the cluster still has nodes 3, 4" in output, output
    # Helm leaves a rejected rollback pending, which blocks upgrades. This is the remedy of the guide.
    status, output = release.try_helm("rollback", NAME, release.deployed_revision())
    assert status == 0, output
    assert release.uids() == before and not any(it.is_deleted() for it in release.brokers().values())


def shrink_to_three(release, observer):
    before = release.uids()
    for node in (4, 3):
        release.vltava("cluster", "drain", str(node))
        release.vltava("cluster", "remove", str(node))
        observer.leaving.add(f"{NAME}-{node}")
    until("the Service sends no clients to them", lambda: not any(release.brokers()[it].is_ready for it in (3, 4)))
    assert "all node ids are below 3" in release.apply(replicas=3)
    release.await_rollout()
    assert release.uids() == {index: before[index] for index in range(3)}
    # This fails if Kubernetes has deleted them.
    release.delete_claim(3)
    release.delete_claim(4)


def changes(kubelet, chart, directory):
    """With TLS and logins. The producer is inside Kubernetes, and the consumer outside."""
    release = Release(kubelet, chart, "changes")
    release.secure(directory / "certificates")
    release.values["postgres"] = True
    observer = Observer(release)
    log("install")
    install(release, observer)
    assert postgres_offers_tls(release)
    create_topic(release)
    writer = observer.writer = Writer(release.internal_client())
    reader = Reader(release.external_client(), "all-the-time")
    reader.expect(writer.await_progress())
    rollouts = [roll, roll_back_an_invalid_setting, roll_with_a_pod_down]
    for step in [*rollouts, lose_each_volume, grow_to_five, shrink_too_early, shrink_to_three]:
        log(step.__name__.replace("_", " "))
        step(release, observer)
        reader.expect(writer.await_progress())
        await_redundancy(release)
    acknowledged = writer.close()
    reader.close()
    read_again(release.internal_client(), acknowledged)
    log("uninstall")
    uninstall(release, observer)


def reinstall(kubelet, chart, directory):
    """Without TLS. The volumes outlive the release, and all nodes return with other names."""
    release = Release(kubelet, chart, "reinstall")
    for values, error in [
        ({"image": ""}, "set image"),
        ({"existingSecret": ""}, "set existingSecret"),
        ({"external": {"domain": "kafka.example"}}, "external.domain needs tlsSecret"),
        ({"settings": {"listeners": "PLAINTEXT://:1"}}, "remove listeners from settings"),
        ({"store": {"url": "/store"}}, "/store with store.existingClaim"),
        ({"store": {"url": "s3://a"}, "settings": {"store.url": "s3://b"}}, "remove store.url from settings"),
        ({"replica": 5}, "'replica' not allowed"),
    ]:
        status, output = release.try_apply(**values)
        assert status != 0 and error in output, output
    observer = Observer(release)
    log("install")
    release.values |= {"restApi": True, "postgres": True}
    install(release, observer)
    create_topic(release)
    writer = Writer(release.internal_client())
    writer.await_progress()
    acknowledged = writer.close()
    with urllib.request.urlopen(f"http://{release.host(NAME)}:8082/subjects", timeout=60) as response:
        assert json.load(response) == []
    assert not postgres_offers_tls(release)
    with psycopg.connect(host=release.host(NAME), port=5433, user="anybody", autocommit=True) as session:
        assert session.execute(f'SELECT _offset FROM "{TOPIC}" LIMIT 1').fetchone()
    log("uninstall, and install with another cluster domain")
    uninstall(release, observer)
    default_domain = kubelet.network.cluster_domain
    kubelet.network.cluster_domain = release.values["clusterDomain"] = "other.example"
    install(release, observer)
    read_again(release.internal_client(), acknowledged)
    uninstall(release, observer)
    kubelet.network.cluster_domain = default_domain


def restore(kubelet, chart, _directory):
    """Without TLS. Only the store outlives the release."""
    release = Release(kubelet, chart, "restore")
    release.add_store()
    observer, admin = Observer(release), "--admin=127.0.0.1:9644"
    log("install")
    install(release, observer)
    pod = release.brokers()[0]
    assert (pod.environment["AWS_REGION"], pod.spec["serviceAccountName"]) == ("test", NAME)
    assert (pod.root / "etc/vltava/store/ca.crt").read_text() == "certificate"
    create_topic(release)
    writer = Writer(release.internal_client())
    writer.await_progress()
    acknowledged = writer.close()
    status, output = attempt(*pod.command(["backup", "now"]), env=pod.environment)
    assert status == 1 and "needs a login" in output, output
    release.vltava("backup", "now", admin)
    url = json.loads(release.vltava("backup", "verify", "--from=/store", "--json"))["url"]
    log("lose all volumes of the nodes, and restore")
    uninstall(release, observer)
    for index in range(3):
        release.delete_claim(index)
    claims = f"{release.path}/persistentvolumeclaims"
    until("only the store is left", lambda: len(release.api.call("GET", claims)["items"]) == 1)
    install(release, observer)
    release.vltava("restore", "start", f"--from={url}", admin)
    release.vltava("restore", "finish", admin)
    read_again(release.internal_client(), acknowledged)
    uninstall(release, observer)


ALL = {it.__name__: it for it in (changes, reinstall, restore)}
