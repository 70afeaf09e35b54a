"""nginx in front of a node, with the configuration in the documentation of the console."""
import re
import shutil
import socket
import subprocess
from contextlib import contextmanager
from pathlib import Path

from node import eventually
from pages import PROXY_HOST

DOCUMENTATION = (Path(__file__).parents[3] / "docs/operate/console.md").read_text()
SERVER = re.search(r"```nginx\n(.*?)```", DOCUMENTATION, re.S)[1]
URL = re.search(r"--set console\.url=(\S+)", DOCUMENTATION)[1]
TEMPORARY_PATHS = "".join(f"{kind}_temp_path {kind};" for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
MAIN = "daemon off; master_process off; pid nginx.pid; events {}"


@contextmanager
def reserved_port():
    """A port that no other program gets. nginx can listen on it, since both sockets allow its reuse."""
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        yield holder.getsockname()[1]


def url_at(port):
    return URL.replace(PROXY_HOST, f"{PROXY_HOST}:{port}")


def start(node, port):
    """Runs nginx until the node stops. Only the ports and the directory differ from the documentation."""
    directory = node.directory
    files = ["-keyout", directory / f"{PROXY_HOST}.key", "-out", directory / f"{PROXY_HOST}.crt"]
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", f"/CN={PROXY_HOST}"]
    subprocess.run(["openssl", "req", "-x509", *key, *files], check=True, capture_output=True)
    server = SERVER.replace("listen 443", f"listen 127.0.0.1:{port}").replace("127.0.0.1:9644", node.admin)
    server = server.replace("/etc/nginx/tls", str(directory))
    (directory / "nginx.conf").write_text(f"{MAIN} http {{ access_log off; {TEMPORARY_PATHS} {server} }}")
    program = shutil.which("nginx") or "/usr/sbin/nginx"
    process = subprocess.Popen([program, "-p", directory, "-c", "nginx.conf", "-e", "stderr"])
    node.processes.append(process)

    def is_listening():
        assert process.poll() is None, "nginx has exited"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    eventually("nginx listens", is_listening)
