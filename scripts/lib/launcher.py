"""Starts the servers of tests and benchmarks: slotcast of any release, Redis and Valkey. `clusters` joins them.

Signals go only to processes that were started here. The short test uses this, so it needs no package, on Linux or macOS.
"""

import itertools
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Self

from loopback import HOST, new_port
from resp import Connection, fields
from waiting import PATIENCE_S, wait_until

NUMBERS = itertools.count(1)


class Process:
    """A program that runs in a temporary `folder`. As a context, it is killed and the folder removed at the end.

    Changes to `words` and `env` count from the next launch. Linux may share the cores out by session, so with `own_session` the
    clients' many threads cannot starve it; but then no signal to the test's process group reaches it.
    """

    def __init__(self, name: str, words: Sequence[object], env: Mapping[str, str] | None = None, *, log: Path | None = None,
                 own_session: bool = False, wait: bool = True) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix=f"{next(NUMBERS):02}-{name}-"))
        self.log = log or self.folder / "output.log"
        self.words = list(words)
        self.env = {**os.environ, **(env or {})}
        self.own_session = own_session
        self.spawn()
        try:
            if wait:
                self.wait_ready()
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self.kill()
        shutil.rmtree(self.folder, ignore_errors=True)

    def spawn(self) -> None:
        with self.log.open("ab") as log:
            self.earlier_bytes = log.tell()
            self.process = subprocess.Popen(list(map(str, self.words)), cwd=self.folder, env=self.env, stdin=subprocess.DEVNULL,
                                            stdout=log, stderr=log, start_new_session=self.own_session)

    def wait_ready(self) -> None:
        """A program that is no server is ready at once."""

    def launch(self) -> None:
        self.spawn()
        self.wait_ready()

    def output(self) -> str:
        """Standard output and error since the last launch."""
        return self.log.read_bytes()[self.earlier_bytes :].decode(errors="replace")

    def is_running(self) -> bool:
        return self.process.poll() is None

    def wait_until(self, what: str, condition: Callable[[], object], timeout: float = PATIENCE_S, **options: Any) -> None:
        """Like `waiting.wait_until`, but fails as soon as this process has ended."""

        def holds() -> object:
            was_running = self.is_running()
            result = None
            try:
                result = condition()
            finally:
                if not result and not was_running:
                    raise RuntimeError(f"{self.folder.name} ended before {what}:\n{self.output()[-2000:]}")
            return result

        wait_until(what, holds, timeout, **options)

    def wait_for(self, text: str) -> None:
        self.wait_until(f"it prints {text!r}", lambda: text in self.output())

    def ends(self, code: int, *texts: str) -> str:
        """Waits for its end, asserts the exit code and that it has printed these texts, and returns its output."""
        ended = self.process.wait(PATIENCE_S)
        said = self.output()
        assert ended == code, f"{self.folder.name} ended with {ended}, not {code}:\n{said[-4000:]}"
        assert all(text in said for text in texts), f"{self.folder.name} did not print all of {texts}:\n{said[-4000:]}"
        return said

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def terminate(self, timeout: float = PATIENCE_S) -> None:
        self.process.terminate()
        self.process.wait(timeout)

    def pause(self) -> None:
        """Returns once all its threads stand still, which is some time after the signal."""
        self.process.send_signal(signal.SIGSTOP)
        if self.is_running():
            os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def resume(self) -> None:
        self.process.send_signal(signal.SIGCONT)

    def restart(self) -> None:
        """Kills it first, if it runs."""
        self.kill()
        self.launch()


class Server(Process):
    """One server, which is ready when it answers PING. Its files are in its `folder`, unless the flags have a `--dir`.

    With a `password` it requires that, and `call` sends it; `url` never has it. `prefix` is a command to run it under.
    `further` names more ports to open: "standalone" gives `ports["standalone"]` to `--standalone-port`.
    """

    def __init__(self, program: str | Path, flags: Sequence[object] = (), port: int | None = None, password: str | None = None,
                 env: Mapping[str, str] | None = None, *, host: str = HOST, prefix: Sequence[object] = (),
                 further: Iterable[str] = (), **options: Any) -> None:
        self.host = host
        self.port = port or new_port()
        self.ports = {name: new_port() for name in further}
        self.password = password
        self.url = f"redis://{host}:{self.port}"
        words = [*prefix, located(program), *flags, "--port", self.port, "--bind", host]
        words += [word for name, own in self.ports.items() for word in (f"--{name}-port", own)]
        words += [] if "--dir" in flags else ["--dir", "."]
        words += ["--requirepass", password] if password else []
        super().__init__(f"{Path(program).name}-{self.port}", words, env, **options)

    def wait_ready(self) -> None:
        self.wait_until(f"port {self.port} answers", lambda: self.call("PING"), pause=0.01)

    def connect(self, db: int = 0, port: int | None = None) -> Connection:
        """`port` is one of its further ports."""
        connection = Connection(port or self.port, self.host, PATIENCE_S)
        if self.password:
            connection.call("AUTH", self.password)
        if db:
            connection.call("SELECT", db)
        return connection

    def call(self, *words: object, db: int = 0, port: int | None = None) -> Any:
        with self.connect(db, port) as connection:
            return connection.call(*words)

    def pipeline(self, requests: Iterable[Sequence[object]], db: int = 0) -> list[Any]:
        with self.connect(db) as connection:
            return connection.pipeline(requests)

    def info(self, section: str = "everything") -> dict[str, str]:
        return fields(self.call("INFO", section))

    def is_in_sync(self) -> bool:
        """Of a replica of Redis or Valkey."""
        return self.info("replication").get("master_link_status") == "up"


def terminate_all(processes: Sequence[Process], timeout: float = PATIENCE_S) -> list[int]:
    """Stops them gracefully and at the same time. Returns their exit codes."""
    for one in processes:
        one.process.terminate()
    return [one.process.wait(timeout) for one in processes]


def located(program: str | Path) -> str:
    """An absolute path, since each process runs in another folder."""
    found = shutil.which(program)
    if not found:
        raise FileNotFoundError(f"{program} is missing, or is no program")
    return os.path.abspath(found)
