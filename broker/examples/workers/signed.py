# The worker of spent.py, for signed calls only. Run: python3 signed.py PORT KEY_FILE
import base64, hmac, io, sys, time
from http.server import ThreadingHTTPServer

from spent import Worker

def is_signed(key, headers, body):
    sent = headers.get("webhook-timestamp", "")
    if not sent.isdecimal() or abs(time.time() - int(sent)) > 300:
        return False
    message = f"{headers.get('webhook-id')}.{sent}.".encode() + body
    expected = b"v1," + base64.b64encode(hmac.digest(key, message, "sha256"))
    signatures = headers.get("webhook-signature", "").encode().split()
    return any(hmac.compare_digest(signature, expected) for signature in signatures)

class SignedWorker(Worker):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if not is_signed(KEY, self.headers, body):
            return self.send_error(401)
        self.rfile = io.BytesIO(body)
        super().do_POST()

with open(sys.argv[2]) as file:
    KEY = base64.b64decode(file.readline().strip().removeprefix("whsec_"))
ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), SignedWorker).serve_forever()
