"""A secured broker for the console's tasks, and the `vltava` command to prepare and to check it."""
import base64
import json
import os
import re
import subprocess
import time
import urllib.request
from pathlib import Path

from pages import DEADLINE_S

# Of every user except for `admin`.
PASSWORD = "pencil"
# A name for groups, clients, users and the like. It must stay text.
HOSTILE = "<img src=x onerror=alert(1)>'; rm -rf ~ #/?&%"
SETTINGS = {
    "listeners": "PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0,SASL_SSL://127.0.0.1:0",
    "super.users": "User:admin;User:ANONYMOUS",
    "group.initial.rebalance.delay.ms": "0",
    "connection.failed.authentication.window.ms": "0",
}


def eventually(what, condition):
    """Returns the first true result of `condition()`."""
    deadline = time.monotonic() + DEADLINE_S
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.1)
    return result


class Node:
    """`url` is the console, `http` the REST API and the registry, and `bootstrap` a listener without a login."""

    def __init__(self, binary, directory, settings):
        self.binary, self.directory, self.processes = binary, Path(directory), []
        self.url = settings.get("console.url")
        self.log = self.directory / "log"
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("VLTAVA_")}
        options = [f"--set={key}={value}" for key, value in {**SETTINGS, **settings}.items()]
        ports = ["--admin", "127.0.0.1:0", "--http", "127.0.0.1:0"]
        self.command = [binary, "serve", "--secure", "--data-dir", self.directory / "data", *ports, *options]

    def __enter__(self):
        with self.log.open("w") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log, env=self.environment)
        self.processes.append(self.process)
        try:
            addresses = dict(re.findall(r"(\w+)=(\S+)", eventually("the broker is ready", self._ready_line)))
            properties = (self.directory / "data/security/admin.properties").read_text()
            self.admin_password = re.search(r'password="(.*?)"', properties)[1]
            self.bootstrap, self.admin = addresses["kafka"].split(",")[0], addresses["admin"]
            self.url, self.http = self.url or f"http://{self.admin}/", f"http://{addresses['http']}/"
        except BaseException:
            self.__exit__()
            raise
        self.environment |= {"VLTAVA_BOOTSTRAP": self.bootstrap, "VLTAVA_PASSWORD": PASSWORD}
        return self

    def __exit__(self, *_):
        for process in reversed(self.processes):
            process.kill()
            process.wait()

    def _ready_line(self):
        log = self.log.read_text()
        assert self.process.poll() is None, f"the broker has exited:\n{log}"
        return (found := re.search(r"vltava ready: (.*)\n", log)) and found[1]

    def password_of(self, user):
        return self.admin_password if user == "admin" else PASSWORD

    def vltava(self, *arguments, stdin=""):
        """Runs a command with all permissions, and returns its output. It must succeed."""
        done = subprocess.run(
            [self.binary, *arguments], input=stdin, env=self.environment, capture_output=True, text=True,
            timeout=DEADLINE_S, check=False,
        )
        assert done.returncode == 0, f"vltava {arguments}: {done.stderr}"
        return done.stdout

    def start(self, *arguments):
        """Starts a command that runs until the broker stops, such as a consumer."""
        process = subprocess.Popen([self.binary, *arguments], env=self.environment, stdout=subprocess.DEVNULL)
        self.processes.append(process)
        return process

    def sql(self, statements):
        return self.vltava("sql", "--admin", self.admin, "--yes", "--command", statements)

    def allow(self, *permission):
        """Gives `guest` a permission, in the words of `vltava acl allow`: "read", "--topic", "orders"."""
        self.vltava("acl", "allow", "User:guest", *permission)

    def api(self, path):
        """`GET /console/api/PATH` as `admin`."""
        login = base64.b64encode(f"admin:{self.admin_password}".encode()).decode()
        url = f"http://{self.admin}/console/api/{path}"
        request = urllib.request.Request(url, headers={"authorization": f"Basic {login}"})
        with urllib.request.urlopen(request, timeout=DEADLINE_S) as response:
            return json.load(response)
