"""Checks that alerts can be trusted, with real clients on three nodes with a webhook.

quiet      all healthy workloads and a rolling restart, for an hour: there must be no alert. At the end, one
           incident proves that an alert would have arrived.
incidents  the healthy workloads and twenty incidents, for eight minutes: each must be reported once and in time.
short      the healthy workloads and the incidents that need no history, for about a minute.

The first two give each node a file system of its own, so they need user namespaces. The status is 1 after a failure.
"""
import argparse
import os
import signal
import sys
from pathlib import Path

import healthy
import incidents
from cluster import DEADLINE_S, Cluster
from judge import ALERT_DEADLINE_S, judge, table
from run import Run
from workload import Workload

DISK_SIZES = {"main": "16G", "side": "512M"}
INCIDENTS_S = 490
# The incidents of the short drill, and when they begin after all workloads have started. The controller is killed
# first: if it were killed just as it sends an alert, its successor would rightly repeat that.
SHORT = {"controller_killed": 10, "jobs_deleted": 20, "too_large": 20, "input_deleted": 20}
IN_NAMESPACE = "VLTAVA_DRILL_IN_NAMESPACE"


def parse_options():
    parser = argparse.ArgumentParser("drill", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("mode", choices=["quiet", "incidents", "short"])
    parser.add_argument("--binary", type=Path, required=True, help="the program vltava")
    parser.add_argument("--directory", type=Path, required=True, help="a new or empty one, for data and logs")
    parser.add_argument("--minutes", type=float, default=60, help="the length of quiet; at least 3")
    names = [*healthy.ALL, "rolling_restart", *incidents.ALL]
    parser.add_argument("--only", nargs="+", choices=names, default=names, metavar="NAME", help="workloads, incidents")
    options = parser.parse_args()
    if options.directory.exists() and any(options.directory.iterdir()):
        parser.error(f"{options.directory} is not empty")
    return options


def planned_incidents(options):
    """The time at which each incident begins."""
    if options.mode == "quiet":
        return {"too_large": options.minutes * 60}
    times = SHORT if options.mode == "short" else {name: at for name, (_, _, at, _) in incidents.ALL.items()}
    return {name: at for name, at in times.items() if name in options.only}


def start_workloads(options, clusters):
    workloads = []

    def start(cluster, name, function, *arguments):
        workloads.append(Workload(cluster, name))
        workloads[-1].spawn(function, workloads[-1], *arguments)

    main = clusters["main"]
    for name, function in healthy.ALL.items():
        if name in options.only:
            start(main, name, function)
    if "side" in clusters:
        start(clusters["side"], "steady", healthy.steady)
    if options.mode == "quiet" and "rolling_restart" in options.only:
        start(main, "rolling_restart", healthy.rolling_restart, options.minutes * 20 + 20)
    return workloads


def wait_for_work(run, workloads):
    """Returns when each workload has done something, so that no fault interrupts its setup."""
    while not all(it.work for it in workloads) and run.now() < DEADLINE_S:
        if run.ended.wait(0.5):
            return


def start_incidents(planned, clusters):
    cases = []
    for name, at in planned.items():
        function, cluster, _, expected = incidents.ALL[name]
        incident = incidents.Incident(clusters[cluster], name, at, expected)
        incident.spawn(function, incident)
        cases.append(incident.case)
    return cases


def interrupt_webhook(run, webhook):
    """The receiver is unavailable while the first alerts open."""
    run.wait_until(incidents.BEGIN_S + 2)
    webhook.is_available = False
    run.wait(15)
    webhook.is_available = True


def wait_for_end(run, mode, planned, cases, messages):
    if mode == "incidents":
        run.ended.wait(INCIDENTS_S - run.now())
        return
    # These end as soon as their incidents are reported.
    deadline = max(planned.values(), default=0) + ALERT_DEADLINE_S
    while not run.ended.wait(1) and run.now() < deadline:
        if all(it.alert for it in judge(cases, list(messages))[0]):
            return


def drill(options):
    """Returns the reasons for which it has failed."""
    run, messages, planned = Run(), [], planned_incidents(options)
    clusters = {}
    try:
        for name in sorted({"main"} | {incidents.ALL[name][1] for name in planned}):
            disk_size = None if options.mode == "short" else DISK_SIZES[name]
            clusters[name] = Cluster(run, name, options, messages, disk_size)
            clusters[name].start()
        run.restart_clock()
        workloads = start_workloads(options, clusters)
        if options.mode == "short":
            wait_for_work(run, workloads)
            planned = {name: run.now() + at for name, at in planned.items()}
        cases = start_incidents(planned, clusters)
        if options.mode == "incidents":
            run.spawn("webhook", interrupt_webhook, run, clusters["main"].webhook)
        wait_for_end(run, options.mode, planned, cases, messages)
        verdicts, failures = judge(cases, list(messages))
        run.log("the drill ends")
    finally:
        run.ended.set()
        for cluster in clusters.values():
            cluster.kill()
    if run.errors:
        return run.errors
    print("\nwork of the healthy workloads:", ", ".join(f"{it.name} {it.work}" for it in workloads))
    print(f"\n{table(verdicts)}\n")
    return [f"{it.name} has done nothing" for it in workloads if it.work == 0] + failures


def main():
    options = parse_options()
    if options.mode != "short" and IN_NAMESPACE not in os.environ:
        command = ["unshare", "--map-root-user", "--mount", sys.executable, *sys.argv]
        os.execvpe("unshare", command, os.environ | {IN_NAMESPACE: "1"})
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    failures = drill(options)
    print("\n".join(f"FAILED: {it}" for it in failures) or "passed", flush=True)
    # Clients would wait for their nodes, which are gone.
    os._exit(1 if failures else 0)


main()
