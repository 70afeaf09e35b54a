"""The HTTP servers that a cluster calls: the receiver of its webhook, and workers."""
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from judge import Message


class Server:
    """Passes the JSON of each POST to `respond`, and sends what that returns."""

    def __init__(self, respond):
        self.is_available = True
        server = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                status, response = (200, respond(request)) if server.is_available else (503, {})
                body = json.dumps(response).encode()
                self.send_response(status)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_):
                pass

        listener = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{listener.server_port}"
        threading.Thread(target=listener.serve_forever, args=(60,), daemon=True).start()


def webhook(run, cluster, messages):
    """Appends what a cluster sends to `messages`."""
    def receive(body):
        rule, _, subject = body["dedup_key"].partition(" ")
        payload = body["payload"]
        text = f"{payload['summary']}. {payload['custom_details']['cause']}"
        command = payload["custom_details"]["command"] or ""
        is_resolve = body["event_action"] == "resolve"
        messages.append(Message(run.now(), cluster, is_resolve, rule, subject.strip(), text, command))
        run.log(f"{cluster}: {body['event_action']} {payload['severity']} {rule}: {text} [{command}]")
        return {}

    return Server(receive)


def worker():
    """Passes each record on."""
    def item(events):
        return {"results": [[{"value": event["value"]}] for event in events]}

    return Server(lambda call: {"items": [item(it["events"]) for it in call["items"]]})
