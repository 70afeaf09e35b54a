"""The clock of a drill, and its threads."""
import threading
import time
import traceback


class Ended(Exception):
    """Raised in a thread that waits when the drill ends."""


class Run:
    """All times of a drill are seconds since its start."""

    def __init__(self):
        self.started = time.monotonic()
        self.ended = threading.Event()
        self.errors = []

    def restart_clock(self):
        self.started = time.monotonic()

    def now(self):
        return time.monotonic() - self.started

    def wait(self, seconds):
        if self.ended.wait(max(seconds, 0)):
            raise Ended

    def wait_until(self, at):
        self.wait(at - self.now())

    def every(self, seconds):
        """Yields 0, 1, 2 and so on at this interval, the first at once."""
        start, number = self.now(), 0
        while True:
            yield number
            number += 1
            self.wait_until(start + number * seconds)

    def spawn(self, name, function, *arguments):
        """Runs a function in a thread. An exception ends the drill, which then fails."""
        def guarded():
            try:
                function(*arguments)
            except Ended:
                pass
            except Exception:
                if not self.ended.is_set():
                    self.errors.append(f"{name} has failed:\n{traceback.format_exc()}")
                    self.ended.set()

        threading.Thread(target=guarded, name=name, daemon=True).start()

    def log(self, text):
        print(f"{self.now():7.1f} s  {text}\n", end="", flush=True)
