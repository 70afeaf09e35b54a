"""Charts, the history, and the pages of nodes and clients."""
import re
import threading
from urllib.parse import parse_qs, quote

from confluent_kafka import Producer
from playwright.sync_api import expect

from node import HOSTILE, eventually

PAGES = {"nodes": "nodes", "node": "nodes/1", "clients": "clients", "history": "history?range=15m"}
# A fixed time of ten points, with a gap.
START_MS = 1_800_000_000_000
RATES = [10, 20, 30, None, None, 60, 70, 80, 90, 100]


def write(node):
    producer = Producer({"bootstrap.servers": node.bootstrap, "client.id": "shop", "log_level": 0})
    while node.process.poll() is None:
        producer.produce("orders", b'{"cents": 1}')
        producer.poll(0.05)


def prepare(node):
    node.vltava("topic", "create", "orders", "copies")
    node.vltava("group", "reset-offsets", HOSTILE, "--topic", "orders", "--to-earliest", "--execute")
    node.sql("CREATE PIPELINE copy AS INSERT INTO copies SELECT cents FROM orders")
    node.allow("describe", "--topic", "orders")
    threading.Thread(target=write, args=[node], daemon=True).start()
    eventually("a point", lambda: any(node.api("charts?kind=pipeline&name=copy")["series"]["records_in_per_s"]))


def chart(visitor, title):
    return visitor.main.get_by_role("slider", name=title, exact=True)


def shown_time(visitor):
    query = parse_qs(visitor.tab.url.partition("?")[2])
    return int(query["from"][0]) - START_MS, int(query["to"][0]) - START_MS


def task_guest_sees_only_the_traffic_of_the_topic(guest):
    guest.open("topics/orders")
    expect(chart(guest, "Records")).to_be_visible()
    expect(chart(guest, "Lag in records")).to_have_count(0)
    guest.open("history")
    expect(guest.main.get_by_role("slider")).to_have_count(0)
    for path in ["nodes", "nodes/1", "clients"]:
        guest.open(path)
        guest.sees("You may not see")


def task_crosshair_reads_values_and_gaps_and_zooms(node, admin):
    def fixed(route):
        real = node.api(route.request.url.partition("/console/api/")[2])
        time = {"from_ms": START_MS, "to_ms": START_MS + 100_000, "start_ms": START_MS, "step_ms": 10_000}
        route.fulfill(json={**real, **time, "series": dict.fromkeys(real["series"], RATES), "not_kept": 2})

    admin.tab.route("**/api/charts?*", fixed)
    admin.open("topics/orders")
    admin.sees("This one is missing in 2 points.")
    records, legend = chart(admin, "Records"), admin.main.locator("#chart-bytes_in_per_s .legend")
    assert records.locator(".line").get_attribute("d").count("M") == 2, "the line is broken at the gap"
    admin.reach(records)
    for key, text in [("Home", "10/s"), ("ArrowRight", "20/s"), ("ArrowRight", "30/s"), ("ArrowRight", "unknown")]:
        admin.keys(key)
        expect(records).to_have_attribute("aria-valuetext", re.compile(f"Written: {text}$"))
    admin.keys("+")
    expect(admin.tab).to_have_url(re.compile("from="))
    assert shown_time(admin) == (5_000, 65_000)
    admin.loaded()
    expect(records).to_be_focused()

    box = records.bounding_box()
    admin.tab.mouse.move(box["x"] + 0.15 * box["width"], box["y"] + 20)
    expect(legend).to_contain_text("20 B/s")
    admin.tab.mouse.down()
    admin.tab.mouse.move(box["x"] + 0.95 * box["width"], box["y"] + 20)
    admin.tab.mouse.up()
    expect(admin.tab).to_have_url(re.compile(f"from={START_MS + 15_000}&to={START_MS + 95_000}"))
    admin.tab.unroute_all(behavior="wait")


def task_history_zooms_in_on_a_change(node, admin):
    node.vltava("topic", "create", "refunds")
    admin.open("history")
    row = admin.row("refunds")
    admin.reach(row.get_by_role("link", name="Zoom in on"))
    admin.keys("Enter")
    expect(admin.tab).to_have_url(re.compile(r"from=\d+&to=\d+"))
    admin.sees("One point per 10 s.")
    expect(row).to_have_count(1)
    admin.open("history?from=0&to=1")
    admin.sees("No changes in this time")


def task_node_shows_its_version_and_settings(node, admin):
    admin.open("nodes")
    expect(admin.row("Node 1")).to_contain_text(node.vltava("--version").split()[1])
    admin.press("Node 1")
    admin.sees("Data directory")
    admin.press("Settings")
    expect(admin.main.locator("tbody tr").first).to_be_visible()
    admin.open(f"nodes/{quote(HOSTILE, safe='')}")
    admin.sees(f"There is no node {HOSTILE}")


def task_client_leads_to_the_topic_that_it_writes_to(admin):
    admin.open("clients")
    admin.fill("Filter clients", "orders")
    expect(admin.main.locator("tbody tr")).to_have_text([re.compile("^shop")])
    admin.press("orders")
    expect(admin.main.locator("h1")).to_contain_text("orders")


def task_each_page_has_its_charts(admin):
    for path, titles in {
        "": ["Lag in records", "Write latency"],
        "topics/orders": ["Lag in records", "Write latency"],
        f"groups/{quote(HOSTILE, safe='')}": ["Lag in records", "Lag in time"],
        "pipelines/copy": ["Lag in records", "Latency"],
    }.items():
        admin.open(path)
        for title in ["Records", *titles]:
            expect(chart(admin, title)).to_be_visible()
        expect(chart(admin, "Lag in records")).to_have_attribute("aria-valuetext", re.compile(r": [\d,]+$"))
    admin.press("1 h")
    expect(admin.tab).to_have_url(re.compile(r"copy\?range=1h$"))
    admin.sees("One point per 1 min.")
