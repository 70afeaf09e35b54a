"""Commands, threads and waiting."""
import subprocess
import threading
import time
import traceback

DEADLINE_S = 300
BEGUN = time.monotonic()
# What threads have found. The next wait fails with the first one.
failures = []


def log(text):
    print(f"{time.monotonic() - BEGUN:6.1f}  {text}\n", end="", flush=True)


def attempt(*command, **options):
    """Returns the exit status, and both outputs as one text."""
    words = [str(it) for it in command]
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    done = subprocess.run(words, text=True, timeout=DEADLINE_S + 30, check=False, **output, **options)
    return done.returncode, done.stdout


def run(*command, **options):
    status, output = attempt(*command, **options)
    assert status == 0, f"{' '.join(map(str, command))} exited with {status}:\n{output}"
    return output


def spawn(function, *arguments):
    def guarded():
        try:
            function(*arguments)
        except Exception:
            failures.append(traceback.format_exc())

    thread = threading.Thread(target=guarded, daemon=True)
    thread.start()
    return thread


def until(what, condition):
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + DEADLINE_S
    while True:
        assert not failures, failures[0]
        if result := condition():
            return result
        assert time.monotonic() < deadline, f"waited {DEADLINE_S} s until {what}"
        time.sleep(0.2)


def issue_certificate(directory, name, hosts):
    """Writes NAME.crt and NAME.key, and at the first call their CA, ca.crt. A host is DNS:… or IP:…."""
    request = ["openssl", "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    if not (directory / "ca.crt").exists():
        usage = ["-addext", "keyUsage=critical,keyCertSign"]
        run(*request, *usage, "-subj", "/CN=authority", "-out", "ca.crt", "-keyout", "ca.key", cwd=directory)
    request += ["-CA", "ca.crt", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE"]
    request += ["-subj", f"/CN={name}", "-addext", f"subjectAltName={','.join(hosts)}"]
    run(*request, "-out", f"{name}.crt", "-keyout", f"{name}.key", cwd=directory)
