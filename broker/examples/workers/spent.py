# Adds up what each customer has spent. Run: python3 spent.py [PORT]
import json, sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

def handle(item):
    spent, results = item["state"] or 0, []
    for event in item["events"]:
        total = event["value"].get("total")
        if type(total) is int:
            spent += total
            results.append([{"value": {"customer": item["key"], "spent": spent}}])
        else:
            results.append({"error": "total is not a whole number"})
    return {"state": spent, "results": results}

class Worker(BaseHTTPRequestHandler):
    def do_POST(self):
        call = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        response = json.dumps({"items": [handle(item) for item in call["items"]]})
        self.send_response(200)
        self.end_headers()
        self.wfile.write(response.encode())

if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1]) if sys.argv[1:] else 8000), Worker).serve_forever()
