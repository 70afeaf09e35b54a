"""Uses the console as a person would, in headless Chromium, and fails on what a person would notice.

Each module `tasks/AREA.py` gets a broker of its own, with the users `admin` and `guest`, behind nginx (`proxy.py`).
It may have:

    SETTINGS = {"num.partitions": "2"}      settings of the broker
    def prepare(node)                       creates topics and the like; `guest` has no permissions until `node.allow`
    PAGES = {"topics": "topics?sort=name"}  pages to check in light, in dark and on a phone, by the picture's name
    def task_…(node, admin, guest)          tasks, in their order. They get the arguments that they name

`node` is a `node.Node`; `admin` and `guest` are `visitor.Visitor`s. A script error fails the run.
"""
import argparse
import importlib
import inspect
import tempfile
import time
import traceback
from contextlib import ExitStack
from pathlib import Path

import proxy
from node import Node
from pages import browser_at, failures, watched_tab
from visitor import Visitor

AREAS = sorted(path.stem for path in (Path(__file__).parent / "tasks").glob("*.py"))


def serve_from(directory, tab, url):
    def respond(route):
        path = route.request.url.removeprefix(url).removeprefix("console/")
        route.fulfill(path=directory / (path or "index.html"))

    tab.route(lambda to: to == url or (to.startswith(f"{url}console/") and "/console/api/" not in to), respond)


def run_area(browser, area, options):
    module = importlib.import_module(f"tasks.{area}")
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        port = stack.enter_context(proxy.reserved_port())
        settings = {"console.url": proxy.url_at(port), **getattr(module, "SETTINGS", {})}
        node = stack.enter_context(Node(options.vltava, directory, settings))
        proxy.start(node, port)
        node.vltava("user", "add", "guest")
        getattr(module, "prepare", lambda _: None)(node)
        arguments = {"node": node}

        def argument(name):
            if name not in arguments:
                tab = stack.enter_context(watched_tab(browser, node.url, "light"))
                if options.ui:
                    serve_from(options.ui, tab, node.url)
                arguments[name] = Visitor(tab, options.shots)
                arguments[name].log_in(node.url, name, node.password_of(name))
            return arguments[name]

        for name, path in getattr(module, "PAGES", {}).items():
            argument("admin").open(path)
            argument("admin").check(name)
        for name, task in vars(module).items():
            if name.startswith("task_"):
                task(*map(argument, inspect.signature(task).parameters))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("vltava", help="the binary")
    parser.add_argument("chromium")
    parser.add_argument("--only", action="append", choices=AREAS, help="run only this area; can be repeated")
    parser.add_argument("--shots", type=Path, help="save pictures in this directory")
    parser.add_argument("--ui", type=Path, help="use this front end instead of the binary's: broker/web/ui")
    options = parser.parse_args()
    with browser_at(options.chromium) as browser:
        for area in options.only or AREAS:
            started = time.monotonic()
            try:
                run_area(browser, area, options)
            except Exception:
                failures.append(f"{area}: {traceback.format_exc()}")
            print(f"{area}: {time.monotonic() - started:.1f} s", flush=True)


main()
