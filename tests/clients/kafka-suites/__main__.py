"""Runs Apache Kafka's integration tests for clients and for Streams, from its test jars.

Each case appends a line to DIRECTORY/results.tsv: status, name, seconds, reason, ignored properties, and the file with
the output of the test and its nodes. A case that has a result does not run again, so the same command resumes a run.
A case is `passed`, `failed`, `disabled` in Kafka, or `inside` if it needs the internals of Kafka's broker.
The exit status is 1 if the last result of any case is `failed`.
"""
import argparse
import json
import os
import re
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import zipfile
import zlib
from collections import Counter, deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

HERE = Path(__file__).resolve().parent
JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xms128m", "-Xmx1500m"]
PORTS_PER_WORKER = 100
STREAMS_PROTOCOL = r"groupProtocol=streams|STREAMS protocol|Protocol(Enabled)?=true|RebalanceProtocolMigration"


def classes_of(jars):
    """Lists the classes that use a broker. Those of Streams come first, because they take longest."""
    for suite, marker in [("streams", b"EmbeddedKafkaCluster|ScalaIntegrationTestBase"), ("clients", b"ClusterInstance")]:
        with zipfile.ZipFile(next(jar for jar in jars.split(":") if f"{suite}-integration-tests" in jar)) as jar:
            for name in sorted(jar.namelist()):
                if re.fullmatch(r"[\w/]+\.class", name) and re.search(marker, jar.read(name)):
                    yield name.removesuffix(".class").replace("/", ".")


def build():
    """Returns the directory of our classes, the class path of the jars, and all tests as `class#method`."""
    root = HERE.parents[2] / "target/test-tools/kafka-suites"
    root.mkdir(parents=True, exist_ok=True)
    jars, methods, pom, sources = root / "class.path", root / "methods", HERE / "pom.xml", list(HERE.glob("*.java"))

    def is_stale(file, inputs):
        return not file.exists() or any(source.stat().st_mtime > file.stat().st_mtime for source in inputs)

    if is_stale(jars, [pom]):
        goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath"
        subprocess.run(["mvn", "-q", "-B", "-f", pom, goal, f"-Dmdep.outputFile={jars}"], check=True)
        jars.touch()
    path = jars.read_text()
    if is_stale(methods, [jars, *sources]):
        options = [f"-J{option}" for option in JVM]
        subprocess.run(["javac", *options, "--release", "25", "-proc:none", "-cp", path, "-d", root, *sources], check=True)
        (root / "META-INF/services").mkdir(parents=True, exist_ok=True)
        (root / "META-INF/services/org.junit.jupiter.api.extension.Extension").write_text("vltava.Worker\n")
        command = ["java", *JVM, "-cp", f"{root}:{path}", "vltava.Worker", *classes_of(path)]
        methods.write_bytes(subprocess.check_output(command))
    return root, path, methods.read_text().split()


def read_results(directory):
    """Returns the status and the reason in the last line of each case."""
    rows = (line.split("\t") for line in (directory / "results.tsv").read_text().splitlines())
    return {name: (status, reason) for status, name, _, reason, *_ in rows}


def short(name):
    """Replaces the package at the start of a name with the suite."""
    return re.sub(r"^[\w.]*\.", "streams/" if name.startswith("org.apache.kafka.streams.") else "clients/", name)


def reserve_ports(holder):
    """Reserves a block below the ephemeral ports, also against other runs, by binding its first port."""
    for port in range(12000, 19000, PORTS_PER_WORKER):
        with suppress(OSError):
            holder.bind(("127.0.0.1", port))
            return port
    raise OSError("no block of ports is free")


class Run:
    """The queue of tests, and the JVMs that run them."""

    def __init__(self, args):
        self.args, self.stopping = args, threading.Event()
        classes, jars, methods = build()
        jars = ":".join([*map(str, args.jar), jars])
        self.java = ["java", *JVM, "-ea", f"-Dlog4j2.configurationFile={HERE / 'log4j2.properties'}"]
        self.java += ["-cp", f"{jars}:{classes}" if args.kafka else f"{classes}:{jars}"]
        if args.binary:
            keys = json.loads(subprocess.check_output([args.binary, "settings", "--scope", "broker", "--json"]))
            keys = ",".join(key["key"] for key in keys if not key["no_effect"] and not key["option"])
            self.java += [f"-Dvltava.binary={args.binary}", f"-Dvltava.keys={keys}"]
        self.earlier = read_results(args.directory)
        self.done = set() if args.again else set(self.earlier)
        self.failed = None
        if args.failed:
            self.failed = {name for name, (status, _) in read_results(args.failed).items() if status == "failed"}
        # The methods of a class of Streams share a cluster, so they stay together.
        units = {}
        for method in methods:
            name = short(method.split("(")[0])
            is_streams = name.startswith("streams/")
            if self.selects_method(name) and (is_streams or not args.streams_protocol):
                units.setdefault(name.split("#")[0] if is_streams else name, []).append(method)
        self.queue = deque(units.items())

    def selects_method(self, name):
        has_failed = self.failed is None or any(it.split()[0] in (name, name.split("#")[0]) for it in self.failed)
        return has_failed and re.search(self.args.only, name)

    def selects(self, case):
        method = case.split()[0]
        has_failed = self.failed is None or self.failed & {case, method, method.split("#")[0]}
        has_protocol = not self.args.streams_protocol or re.search(STREAMS_PROTOCOL, case)
        return has_failed and has_protocol

    def record(self, status, name, seconds, reason, ignored, output):
        file = ""
        if status in ("failed", "inside"):
            file = "logs/%s-%08x.log" % (re.sub(r"\W+", "-", name)[:180], zlib.crc32(name.encode()))
            (self.args.directory / file).write_bytes(output)
        with open(self.args.directory / "results.tsv", "a") as results:
            results.write(f"{status}\t{name}\t{seconds:.0f}\t{reason[:300]}\t{','.join(sorted(ignored))}\t{file}\n")
        self.done.add(name)
        print(f"{status:8} {seconds:4.0f} s  {name}\n", end="", flush=True)

    def work(self):
        """Runs one JVM after another until the queue is empty. The nodes of a JVM are in its process group."""
        while self.queue and not self.stopping.is_set():
            with ExitStack() as stack:
                scratch = stack.enter_context(tempfile.TemporaryDirectory(prefix="kafka-suites-"))
                port = reserve_ports(stack.enter_context(socket.socket()))
                reader, writer = os.pipe()
                events = stack.enter_context(open(reader, "rb", buffering=0))
                log = stack.enter_context(open(f"{scratch}/output", "a+b", buffering=0))
                options = [f"-Djava.io.tmpdir={scratch}", f"-Dvltava.events=/dev/fd/{writer}"]
                options += [f"-Dvltava.ports.first={port + 1}", f"-Dvltava.ports.count={PORTS_PER_WORKER - 1}"]
                jvm = stack.enter_context(subprocess.Popen(
                    [*self.java, *options, "vltava.Worker"], stdin=subprocess.PIPE, stdout=log, stderr=log,
                    bufsize=0, cwd=scratch, pass_fds=[writer], start_new_session=True))
                stack.callback(os.killpg, jvm.pid, signal.SIGKILL)
                os.close(writer)
                while self.run_next(jvm, events, Path(log.name)):
                    log.truncate(0)

    def run_next(self, jvm, events, log):
        """Runs the next entry of the queue, and returns whether the JVM can run another."""
        try:
            unit, methods = self.queue.popleft()
        except IndexError:
            return False
        jvm.stdin.write(f"{' '.join(methods)}\n".encode())
        case, ignored, since, offset = None, set(), time.monotonic(), 0
        asked = Counter()

        def unique(name):
            """Numbers the cases whose arguments are printed in the same way."""
            return short(name) + (f" ({asked[name]})" if asked[name] > 1 else "")

        def record(status, name, reason):
            with open(log, "rb") as output:
                output.seek(offset)
                self.record(status, name, time.monotonic() - since, reason, ignored, output.read())

        reason = f"no result after {self.args.timeout} s"
        while time.monotonic() - since < self.args.timeout:
            if self.stopping.is_set():
                return False
            if not select.select([events], [], [], 1)[0]:
                continue
            match events.readline().decode().rstrip("\n").split("\t"):
                case ["ask", name]:
                    asked[name] += 1
                    case = unique(name) if unique(name) not in self.done and self.selects(unique(name)) else None
                    jvm.stdin.write(b"run\n" if case else b"skip\n")
                case ["ignored", key]:
                    ignored.add(key)
                case ["result", status, name, why]:
                    record(status, unique(name), why)
                    if unit.startswith("clients/"):
                        ignored.clear()
                    case, since, offset = None, time.monotonic(), log.stat().st_size
                case ["completed", name]:
                    # A class or a method with several cases has a line only if it has failed as a whole.
                    if short(name) in self.earlier:
                        record("cleared", short(name), "")
                case ["idle", state]:
                    return state == "clean"
                case _:
                    reason = "the JVM has exited"
                    break
        # The JVM prints the stacks of its threads.
        os.kill(jvm.pid, signal.SIGQUIT)
        time.sleep(2)
        record("failed", case or unit, reason)
        if case:
            self.queue.appendleft((unit, methods))
        return False


def main():
    def path(text):
        return Path(text).resolve()

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    broker = parser.add_mutually_exclusive_group(required=True)
    broker.add_argument("--binary", type=path, help="run the tests on this Vltava")
    broker.add_argument("--kafka", action="store_true", help="run the tests on Kafka")
    parser.add_argument("--directory", type=path, required=True, help="the results; use one for each broker")
    parser.add_argument("--only", default="", metavar="REGEX", help="select by suite/Class#method")
    parser.add_argument("--streams-protocol", action="store_true", help="select the cases with group.protocol=streams")
    parser.add_argument("--failed", type=path, metavar="DIRECTORY", help="select the failures of that run")
    parser.add_argument("--again", action="store_true", help="also run the cases that have a result")
    parser.add_argument("--jar", type=path, action="append", default=[], help="a newer library, such as kafka-streams")
    parser.add_argument("--workers", type=int, default=6, help="the number of JVMs; 0 only prints the counts")
    parser.add_argument("--timeout", type=int, default=300, metavar="SECONDS", help="the limit for each case")
    args = parser.parse_args()
    (args.directory / "logs").mkdir(parents=True, exist_ok=True)
    (args.directory / "results.tsv").touch()
    run = Run(args)
    if not run.queue:
        sys.exit("no test is selected")
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: run.stopping.set())
    with ThreadPoolExecutor(args.workers or 1) as pool:
        for worker in [pool.submit(run.work) for _ in range(args.workers)]:
            worker.result()
    results = read_results(args.directory)
    counts = Counter((name.split("/")[0], status, reason if status == "inside" else "")
                     for name, (status, reason) in results.items() if status != "cleared")
    for (suite, status, reason), count in sorted(counts.items()):
        print(f"{suite} {count:5} {status} {reason}")
    if run.stopping.is_set():
        sys.exit("the run was interrupted")
    sys.exit(any(status == "failed" for status, _ in results.values()))


main()
