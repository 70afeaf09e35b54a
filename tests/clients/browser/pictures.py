"""Takes the pictures of the README: runs a small shop on three nodes, for five minutes.

    pictures.py target/release/vltava chromium docs/images

With `--stay`, it takes none and keeps the shop running, for work on the console's pages.
"""
import argparse
import itertools
import json
import math
import random
import subprocess
import tempfile
import threading
import time
import urllib.request

from confluent_kafka import Consumer, Producer

from pages import browser_at, watched_tab
from visitor import Visitor

WARM_UP_S = 300
# The time that the charts show. It begins after the start of the shop.
CHARTS_S = 240
VIEWPORT = {"width": 1360, "height": 850}
# Records per second.
RATES = {"orders": 40, "payments": 36, "page-views": 120, "stock": 12}
# Topics, members, and the seconds that a record takes.
GROUPS = {
    "billing": (["payments"], 2, 0),
    "warehouse": (["orders", "stock"], 1, 0),
    "analytics": (["page-views", "revenue"], 1, 0),
    "fraud-review": (["large-payments"], 1, 0),
    "mailer": (["orders"], 1, 0.06),
}
PIPELINES = """
CREATE PIPELINE screening AS INSERT INTO "large-payments" SELECT id, customer, cents FROM payments WHERE cents > 20000;
CREATE PIPELINE sales AS INSERT INTO revenue SELECT country, sum(cents) AS cents FROM orders GROUP BY country
"""
ORDER = "order-1042"


def record(topic, number):
    customer = f"customer-{random.randrange(500)}"
    if topic == "page-views":
        return customer, {"customer": customer, "path": random.choice(["/", "/tea", "/coffee", "/cart"])}
    if topic == "stock":
        return f"item-{number % 90}", {"item": number % 90, "left": random.randrange(200)}
    order = {"id": f"order-{1000 + number}", "customer": customer, "cents": 500 + number * 7919 % 30000}
    return order["id"], {**order, "country": random.choice(["CZ", "DE", "AT", "PL"])}


def produce(bootstrap, client, topics, stop):
    producer = Producer({"bootstrap.servers": bootstrap, "client.id": client, "log_level": 0})
    numbers = {topic: itertools.count() for topic in topics}
    while not stop.wait(0.25):
        wave = 1 + 0.25 * math.sin(time.time() / 23) + 0.15 * math.sin(time.time() / 7)
        for topic in topics:
            for _ in range(round(RATES[topic] * wave / 4)):
                key, value = record(topic, next(numbers[topic]))
                producer.produce(topic, json.dumps(value), key)
        producer.poll(0)


def consume(bootstrap, group, stop):
    topics, _, work_s = GROUPS[group]
    settings = {"group.id": group, "client.id": group, "auto.offset.reset": "earliest", "log_level": 0}
    consumer = Consumer({"bootstrap.servers": bootstrap, **settings})
    consumer.subscribe(topics)
    while not stop.is_set():
        stop.wait(work_s * len(consumer.consume(10 if work_s else 1000, 0.5)))
    consumer.close()


def start_shop(binary, bootstrap, admin, stop):
    def vltava(*arguments):
        subprocess.run([binary, *arguments], check=True, stdout=subprocess.DEVNULL)

    vltava("topic", "create", *RATES, "--partitions", "6", "--bootstrap", bootstrap)
    for client, topics in {"checkout": ["orders", "payments"], "web": ["page-views"], "inventory": ["stock"]}.items():
        threading.Thread(target=produce, args=(bootstrap, client, topics, stop)).start()
    # SQL takes the columns from the first records.
    for topic in ["orders", "payments"]:
        vltava("consume", topic, "--from-beginning", "--max-messages", "1", "--bootstrap", bootstrap)
    vltava("sql", "--admin", admin, "--command", PIPELINES)
    for group, (_, members, _) in GROUPS.items():
        for _ in range(members):
            threading.Thread(target=consume, args=(bootstrap, group, stop)).start()


def take_pictures(options, url):
    with urllib.request.urlopen(f"{url}console/api/search?key={ORDER}&topic=orders") as response:
        found = json.load(response)["matches"][0]
    to_ms = int(time.time() - 10) // 10 * 10_000
    pages = {
        "console": f"?from={to_ms - CHARTS_S * 1000}&to={to_ms}",
        "flow": "flow",
        "console-record": f"find?text={ORDER}&see=orders/{found['partition']}/{found['offset']}",
    }
    with browser_at(options.chromium) as browser:
        for screen, suffix in [("light", ""), ("dark", "-dark")]:
            with watched_tab(browser, url, screen) as tab:
                tab.set_viewport_size(VIEWPORT)
                tab.goto(url)
                for name, path in pages.items():
                    Visitor(tab, None).open(path)
                    if name == "console":
                        tab.locator(".finding summary").first.click()
                    if screen == "light" or name != "console-record":
                        tab.screenshot(path=f"{options.directory}/{name}{suffix}.png")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name in ["vltava", "chromium", "directory"]:
        parser.add_argument(name)
    parser.add_argument("--port", type=int, default=9092, help="that of `vltava dev-cluster`")
    parser.add_argument("--stay", action="store_true")
    options = parser.parse_args()
    bootstrap, admin = f"127.0.0.1:{options.port}", f"127.0.0.1:{options.port + 2000}"
    stop = threading.Event()
    with tempfile.TemporaryDirectory() as data:
        command = [options.vltava, "dev-cluster", "3", "--data-dir", data, "--port", str(options.port)]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as cluster:
            try:
                ready = itertools.islice((line for line in cluster.stdout if "pid=" in line), 3)
                assert len(list(ready)) == 3, "the cluster has not started"
                start_shop(options.vltava, bootstrap, admin, stop)
                print(f"The console is at http://{admin}/", flush=True)
                stop.wait(None if options.stay else WARM_UP_S)
                take_pictures(options, f"http://{admin}/")
            finally:
                stop.set()
                cluster.terminate()


if __name__ == "__main__":
    main()
