"""Plays one scenario: starts the servers and all cells' applications, brings the event about, and has each cell judged."""

import asyncio
import json
import re
import shutil
import signal
import tempfile
import time
from collections import defaultdict
from contextlib import AsyncExitStack
from pathlib import Path

from cells import ALL_LANGUAGES, CACHING, PARTITIONS, WAIT_FOR_THAW
from deployment import VICTIM
from judge import CACHE_BOUND_S, WRITES, Operation, verdict, without_redissons_repeats
from on_redis import OnRedis
from on_slotcast import OnSlotcast
from workers import Worker, trusting
from workload import SUSPECT_S, Application

OPEN_S = 180
MAX_OPEN_TIMEOUTS = 5
TIMEOUT = re.compile(r"time(d )?out", re.IGNORECASE)
# Longer than the minute after which Lettuce gives up a command and go-redis rereads the slots, by default.
RECOVERY_S = 75
# On Redis some clients never recover, and each scenario would wait for them.
REDIS_RECOVERY_S = 20
POLL_S = 0.1


class Play:
    def __init__(self, deployment, outage):
        self.deployment = deployment
        self.scenario = deployment.scenario
        self.outage = outage
        self.applications = []
        self.loops = []
        self.faults = defaultdict(list)
        self.timeline = []

    def note(self, what):
        self.timeline.append((time.monotonic(), what))

    async def open(self, worker, cells):
        for cell in cells:
            ports = ",".join(map(str, self.deployment.client_ports(cell.port)))
            # A cold JVM can spend the recipes' timeout of a second on loading classes. Any other error is a fault.
            for _ in range(MAX_OPEN_TIMEOUTS):
                is_open, error = await asyncio.wait_for(worker.call(cell, "open", ports, self.deployment.password), OPEN_S)
                if is_open or not TIMEOUT.search(error):
                    break
            if is_open:
                self.applications.append(Application(cell, worker))
            else:
                self.faults[cell].append(f"cannot connect: {error}")

    async def wait_for_rounds(self, is_awaited, patience):
        """Until the chosen loops have gone through a round from now on. Returns those that have not."""
        began = time.monotonic()
        while True:
            await asyncio.sleep(POLL_S)
            for task in self.loops:
                if task.done():
                    task.result()
            behind = [(app.cell, loop) for app in self.applications for loop in app.behind(began) if is_awaited(app.cell, loop)]
            if not behind or time.monotonic() > began + patience:
                return behind

    async def require_rounds(self, is_required, when):
        patience = RECOVERY_S if self.scenario.server == "slotcast" else REDIS_RECOVERY_S
        for cell, loop in await self.wait_for_rounds(lambda cell, loop: not self.faults[cell] and is_required(cell, loop), patience):
            self.faults[cell].append(f"{loop} did not work within {patience} s {when}")

    def must_work_when_healthy(self, cell, loop):
        if self.scenario.server == "redis":
            return loop == "writes"
        return cell.is_manual or loop != "cache"

    def must_fail_over(self, cell, loop):
        if self.scenario.event == "freeze" and (cell.client, cell.port) in WAIT_FOR_THAW:
            return False
        return self.scenario.server == "slotcast" and cell.is_manual and loop in ("writes", "cache")

    def has_held_a_write(self, since):
        now = time.monotonic()
        writes = (operation for app in self.applications for operation in app.record if operation.kind in WRITES)
        return any(min(write.ended, now) - max(write.began, since) > SUSPECT_S for write in writes)

    async def take_out_victim(self):
        began = time.monotonic()
        is_kill = self.scenario.event == "kill"
        if is_kill:
            await asyncio.to_thread(self.deployment.stop, VICTIM, signal.SIGKILL)
        else:
            self.deployment.send(VICTIM, signal.SIGSTOP)
        await asyncio.gather(asyncio.sleep(self.outage), self.require_rounds(self.must_fail_over, "while the node was away"))
        self.note("return")
        if is_kill:
            self.deployment.start(VICTIM)
        elif self.has_held_a_write(began):
            self.deployment.send(VICTIM, signal.SIGCONT)
        else:
            raise RuntimeError("the freeze held up no write, so the thaw could replay none")
        await asyncio.to_thread(self.deployment.wait_healthy)

    async def partition(self):
        await asyncio.to_thread(self.deployment.partition)
        await asyncio.sleep(self.outage)
        await self.require_rounds(self.must_fail_over, "during the partition")
        self.note("heal")
        self.deployment.heal()
        await asyncio.to_thread(self.deployment.wait_healthy)

    async def restart_all(self):
        for node in self.scenario.nodes:
            self.note(f"restart of node {node}")
            await asyncio.to_thread(self.deployment.restart, node)

    async def live_through_event(self):
        """Returns when the event began."""
        for application in self.applications:
            self.loops += [asyncio.create_task(application.repeat(loop)) for loop in application.loops]
        await self.require_rounds(self.must_work_when_healthy, "before the event")
        await asyncio.to_thread(self.deployment.wait_healthy)
        began = time.monotonic()
        self.note(f"{self.scenario.event}; the Sentinels name node {self.deployment.named_master(VICTIM)}")
        events = {"restart": self.restart_all} | dict.fromkeys(PARTITIONS, self.partition)
        await events.get(self.scenario.event, self.take_out_victim)()
        self.note("healthy")
        caches = self.wait_for_rounds(lambda _, loop: loop == "cache", CACHE_BOUND_S)
        await asyncio.gather(caches, self.require_rounds(self.must_work_when_healthy, "after the event"))
        return began

    async def stop_loops(self):
        for task in self.loops:
            task.cancel()
        await asyncio.gather(*self.loops, return_exceptions=True)

    async def audit(self, application):
        if application.cell.client in CACHING:
            await asyncio.wait_for(application.call("hits"), RECOVERY_S)
        reads = {operation.key: ("GET", operation.key) for operation in application.record if operation.kind in WRITES}
        if application.cell.client == "redisson":
            reads |= {name: ("HGET", name, "field") for name in application.cached}
        began = time.monotonic()
        for key, value in self.deployment.read_back(application.cell.port, reads).items():
            application.record.append(Operation("audit", key, "", began, time.monotonic(), True, value))

    async def run(self, cells):
        folder = self.deployment.folder
        environment = trusting(folder / "ca.crt") if self.scenario.is_secure else {}
        async with AsyncExitStack() as stack:
            self.note("start")
            openings = []
            for name, language in {cell.worker: ALL_LANGUAGES[cell.client] for cell in cells}.items():
                worker = await stack.enter_async_context(Worker(language, folder / f"{name}.log", environment))
                openings.append(self.open(worker, [cell for cell in cells if cell.worker == name]))
            await asyncio.gather(*openings)
            self.note("connected")
            try:
                began = await self.live_through_event()
            finally:
                await self.stop_loops()
            ended = time.monotonic()
            self.note("end")
            for application in self.applications:
                await self.audit(application)
        records = {application.cell: application.record for application in self.applications}
        # In a partition a shard may be away for seconds, while the node that holds up its requests lives on.
        repeating = [cell for cell in records if cell.client == "redisson" and self.scenario.event in PARTITIONS]
        judged = records | {cell: without_redissons_repeats(records[cell]) for cell in repeating}
        verdicts = {cell: verdict(cell, judged.get(cell, []), began, ended) for cell in cells}
        for cell in cells:
            verdicts[cell]["faults"][:0] = self.faults[cell]
            verdicts[cell]["is_stuck"] = bool(self.faults[cell])
        return verdicts

    def keep_logs(self, folder):
        folder.mkdir(parents=True, exist_ok=True)
        for log in self.deployment.folder.glob("*.log"):
            shutil.copy(log, folder)
        records = {str(application.cell): list(map(vars, application.record)) for application in self.applications}
        kept = {"epoch": time.time() - time.monotonic(), "timeline": self.timeline, "records": records}
        (folder / "operations.json").write_text(json.dumps(kept))


def play(scenario, cells, outage, logs):
    """Each cell's verdict. A killed or frozen node stays away for at least `outage` seconds."""
    with tempfile.TemporaryDirectory(prefix="slotcast-table-") as folder:
        deployment = (OnSlotcast if scenario.server == "slotcast" else OnRedis)(scenario, Path(folder))
        playing = Play(deployment, outage)
        try:
            deployment.form()
            return asyncio.run(playing.run(cells))
        finally:
            deployment.close()
            if logs:
                playing.keep_logs(logs / str(scenario))
