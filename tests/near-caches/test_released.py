"""Runs the tests of each released Node package, taken from git history, against today's package and server.

released.json names the tests that must fail, in two lists:

  corrected   The test asserts a wrong result, which has been corrected since.
  private     The test uses a module that the package does not export, and that module has changed.

An entry has `releases`, `file`, `test`, a part of the failure's message in `fails_with`, and `why`. A listed test runs in a
process of its own, because its failure may leave the file's servers paused or full. It counts as a failure if it passes, fails
with another message, or does not exist.

Its third list, `patches`, is for a test's setup, such as a fault injected into an ioredis method that the package no longer uses.
A patch replaces the lines `old`, which must occur exactly once, by `new`. It may not touch an assertion, and the test must pass.
"""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

import pytest

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
PACKAGE = "clients/node"
# Newest first. 1943f75 has no Node package.
RELEASES = ["f7ac1599", "77f6eb7d", "a487078", "da698b5", "b7f51aa", "d84f264"]
FILE_TIMEOUT_SECONDS = 600
PRIVATE_IMPORT = re.compile(r'^import (\{[\w, ]+\}) from ("\.\./src/(?!(?:cache|keyv|next)\.js)\w+\.js");$', re.MULTILINE)


@dataclass
class ExpectedFailure:
    kind: str
    releases: list[str]
    file: str
    test: str
    fails_with: str
    why: str


@dataclass
class Patch:
    releases: list[str]
    file: str
    why: str
    old: list[str]
    new: list[str]


@dataclass
class Outcome:
    name: str
    failure: str | None
    is_skipped: bool = False


def git(*words: str) -> bytes:
    return subprocess.run(["git", *words], cwd=ROOT, capture_output=True, check=True).stdout


def tests_tree(release: str) -> str | None:
    """The id of a release's test folder, if this clone has it."""
    try:
        return git("rev-parse", "--verify", f"{release}:{PACKAGE}/test").decode().strip()
    except (subprocess.CalledProcessError, FileNotFoundError):
        return None


def read_expected() -> list[ExpectedFailure]:
    lists = json.loads((HERE / "released.json").read_text())
    entries = [ExpectedFailure(kind, **entry) for kind in ("corrected", "private") for entry in lists[kind]]
    for entry in entries:
        if not (entry.why and entry.fails_with and entry.releases and set(entry.releases) <= set(RELEASES)):
            raise ValueError(f"released.json: {entry.test!r} needs `why`, `fails_with`, and `releases` out of {RELEASES}")
    return entries


def apply_patches(release: str, folder: Path) -> None:
    for entry in json.loads((HERE / "released.json").read_text())["patches"]:
        patch = Patch(**entry)
        if release not in patch.releases:
            continue
        file = folder / patch.file
        text = file.read_text()
        old = "\n".join(patch.old)
        if text.count(old) != 1 or re.search(r"\b(assert|eventually)\b", old):
            raise ValueError(f"released.json: a patch must match {patch.file} of {release} once, and no assertion:\n{old}")
        file.write_text(text.replace(old, "\n".join(patch.new)))


def copy_package(folder: Path) -> Path:
    """Puts today's package into a folder, with the parts of the repository that tests reach by relative paths."""
    source = ROOT / PACKAGE
    shutil.copytree(source, folder / PACKAGE, ignore=shutil.ignore_patterns("node_modules", "test"))
    for shared in (f"{PACKAGE}/node_modules", "scripts", "crates", "docs"):
        (folder / shared).symlink_to(ROOT / shared)
    return folder / PACKAGE


def extract_tests(tree: str, folder: Path) -> None:
    """Private imports become dynamic, so that a name that is gone fails only the tests that use it, not their whole file."""
    folder.mkdir()
    subprocess.run(["tar", "-xm", "-C", folder], input=git("archive", tree), check=True)
    # The servers are today's, and only today's way to start them claims its ports and waits until their leaders have settled.
    for name in ("cluster.js", "servers.js", "proxy.js", "eventually.js"):
        shutil.copy(ROOT / PACKAGE / "test" / name, folder)
    for file in folder.glob("*.test.js"):
        file.write_text(PRIVATE_IMPORT.sub(r"const \1 = await import(\2).catch(() => ({}));", file.read_text()))


def run_file(file: Path, listed: tuple[str, ...]) -> list[Outcome]:
    if not file.exists():
        return []
    patterns = [f"^{re.escape(name)}$" for name in listed]
    others = "^" + "".join(f"(?!{pattern})" for pattern in [*patterns, "<root>$"])
    outcomes = [outcome for pattern in [others, *patterns] for outcome in run_tests(file, pattern)]
    return outcomes or [Outcome(file.name, "no test has run")]


def run_tests(file: Path, pattern: str) -> list[Outcome]:
    options = [f"--test-timeout={FILE_TIMEOUT_SECONDS * 1000}", f"--test-reporter={HERE / 'released_reporter.mjs'}"]
    command = ["node", "--test", *options, f"--test-name-pattern={pattern}", str(file)]
    with tempfile.TemporaryDirectory() as data:
        env = {**os.environ, "TMPDIR": data}
        node = subprocess.Popen(command, cwd=file.parents[1], env=env, stdout=subprocess.PIPE, start_new_session=True)
        try:
            output, _ = node.communicate()
        finally:
            # A file that has failed or timed out may have left its servers running.
            with contextlib.suppress(ProcessLookupError):
                os.killpg(node.pid, signal.SIGKILL)
            for cluster in Path(data).glob("slotcast-*"):
                subprocess.run([ROOT / "scripts/cluster", "--data", cluster, "down"], env=env, capture_output=True, check=False)
    outcomes = [Outcome(**json.loads(line)) for line in output.splitlines()]
    if node.returncode != 0 and all(outcome.failure is None for outcome in outcomes):
        outcomes.append(Outcome(file.name, f"node ended with exit code {node.returncode} after {len(outcomes)} tests"))
    return outcomes


def released_files():
    entries = read_expected()
    # Releases with the same test folder share one run of each file.
    done = set()
    for release in RELEASES:
        tree = tests_tree(release)
        if tree is None:
            yield pytest.param(release, None, {}, id=release, marks=pytest.mark.skip(reason="this clone lacks that commit"))
            continue
        listed = [entry for entry in entries if release in entry.releases]
        files = {name for name in git("ls-tree", "--name-only", tree).decode().splitlines() if name.endswith(".test.js")}
        for name in sorted(files | {entry.file for entry in listed}):
            expected = {entry.test: entry for entry in listed if entry.file == name}
            run = (tree, name, tuple(expected))
            if run not in done:
                done.add(run)
                yield pytest.param(release, name, expected, id=f"{release} {name}")


@pytest.mark.long
@pytest.mark.parametrize(("release", "name", "expected"), list(released_files()))
def test_file(release, name, expected, tmp_path, subtests):
    tests = copy_package(tmp_path) / "test"
    extract_tests(tests_tree(release), tests)
    apply_patches(release, tests)
    outcomes = run_file(tests / name, tuple(expected))
    for outcome in outcomes:
        with subtests.test(outcome.name):
            if outcome.is_skipped:
                pytest.skip(outcome.name)
            elif entry := expected.get(outcome.name):
                assert entry.fails_with in (outcome.failure or ""), f"{outcome.name}: released.json lists it as {entry.kind}"
            else:
                assert outcome.failure is None, f"{outcome.name}: {outcome.failure}"
    assert not expected.keys() - {outcome.name for outcome in outcomes}, "released.json lists tests that have not run"
