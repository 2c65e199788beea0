"""Drives application.mjs."""

import json
import signal
from pathlib import Path
from typing import Any

from harness import Process, Side


class Application(Process):
    def __init__(self, source: str, target: str) -> None:
        super().__init__("application", ["node", Path(__file__).with_suffix(".mjs"), source, target])
        self.wait_until("the application runs", self.state)

    def state(self) -> dict[str, Any]:
        return json.loads((self.folder / "state.json").read_text())

    def counts(self) -> dict[str, int]:
        state = self.state()
        return state["acknowledged"] | ({} if state["step"] == "drained" else {"worked": len(state["worked"])})

    def goes_on(self) -> None:
        """Waits until each writer, and the worker if it is open, has had ten more writes acknowledged."""
        before = self.counts()
        self.wait_until("all writers go on", lambda: all(count >= before[name] + 10 for name, count in self.counts().items()))

    def step(self, name: str) -> None:
        self.process.send_signal(signal.SIGUSR2)
        self.wait_until(f"the application is at {name!r}", lambda: self.state()["step"] == name)

    def wait_refused(self) -> None:
        self.wait_until("all writers are refused", lambda: set(self.state()["refused"]) == set(self.state()["acknowledged"]))

    def end(self, target: Side) -> None:
        """Asserts that each job has run once, and that each increment counts once."""
        self.process.send_signal(signal.SIGUSR2)
        self.ends(0)
        acknowledged, worked = self.state()["acknowledged"], self.state()["worked"]
        added = set(range(acknowledged["jobs"]))
        assert sorted(worked) == sorted(added), f"lost jobs: {added - set(worked)}; {len(worked) - len(set(worked))} ran twice"
        counters = {key: count for key, count in acknowledged.items() if key.startswith("counter:")}
        assert {key: int(target.call("GET", key)) for key in counters} == counters
