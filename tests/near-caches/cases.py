"""Reads the table: its cases, the calls in their steps, and the results that they expect. README.md defines the notation."""

import json
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

Json = dict[str, Any]
OPTION = re.compile(r"([a-z_]+)=([\d.]+)")
OPTIONS = {"ttl", "absent_ttl", "stale_for", "max_staleness", "timeout", "soft_timeout", "load_soft_timeout", "load_hard_timeout",
           "refresh_at", "lease", "max_entries", "database", "prefixes"}
LOADER_ERROR = "the source is down"


@dataclass
class Step:
    place: str
    text: str


@dataclass
class Case:
    name: str
    needs: set[str] = field(default_factory=set)
    options: Json = field(default_factory=dict)
    policy: Json = field(default_factory=dict)
    is_mixed: bool = False
    steps: list[Step] = field(default_factory=list)

    def mentions(self, *words: str) -> bool:
        return any(word in step.text.split() for step in self.steps for word in words)

    @property
    def needs_relay(self) -> bool:
        return self.mentions("cut", "freeze", "trap", "delay", "quiet", "received")

    @property
    def can_share_caches(self) -> bool:
        """Not if it disturbs a whole cache, as a short timeout can by opening a breaker, or counts what a whole cache does."""
        disturbs = self.needs_relay or bool(self.options) or "load-timeouts" in self.needs
        return not disturbs and not self.mentions("close", "drop", "waiting", "dropped", "errors")


@dataclass(eq=False)
class Variant:
    """A case, the kinds of its caches `a` and `b`, and where they get its policy."""

    case: Case
    a: str
    b: str
    is_policy_in_calls: bool

    def __str__(self) -> str:
        kinds = self.a if self.a == self.b else f"{self.a} to {self.b}"
        place = " (policy in the calls)" if self.is_policy_in_calls else ""
        return f"{kinds}: {self.case.name}{place}"


def read_cases(file: Path) -> list[Case]:
    cases = []
    for number, line in enumerate(file.read_text(encoding="utf-8").splitlines(), 1):
        match line.split():
            case [] | ["#", *_]:
                pass
            case ["case", *words]:
                cases.append(Case(f"{file.stem}: {' '.join(words)}"))
            case ["needs", *features]:
                cases[-1].needs = set(features)
            case ["options", *words]:
                cases[-1].options = options_of(words)
            case ["policy", *words]:
                cases[-1].policy = options_of(words)
            case ["mixed"]:
                cases[-1].is_mixed = True
            case _:
                cases[-1].steps.append(Step(f"{file.name}:{number}", line.strip()))
    return cases


def options_of(words: list[str]) -> Json:
    options = {name: json.loads(value) for name, value in (word.split("=") for word in words)}
    if unknown := options.keys() - OPTIONS:
        raise ValueError(f"unknown options: {unknown}")
    return options


def value_of(word: str) -> Any:
    is_bare = word.isalpha() and word not in ("null", "true", "false")
    return word if is_bare else json.loads(word)


def command_of(words: list[str], key_of: Callable[[str], str]) -> list[str]:
    if len(words) == 1:
        return words
    name, key, *arguments = words
    if name == "SET":
        arguments[0] = json.dumps(value_of(arguments[0]))
    return [name, key_of(key), *arguments]


def call_of(text: str, key_of: Callable[[str], str], policy: Json) -> Json:
    op, *words = text.split()
    call: Json = {"op": op, "policy": policy | options_of([word for word in words if OPTION.fullmatch(word)])}
    match op, [word for word in words if not OPTION.fullmatch(word)]:
        case "get_many", keys:
            call["keys"] = [key_of(key) for key in keys]
        case "client", command:
            call["command"] = command_of(command, key_of)
        case "set" | "load", [key, value] | [key, value, "held"]:
            call.update(key=key_of(key), held="held" in words)
            if value != "fails":
                call["value"] = value_of(value)
        case _, [key]:
            call["key"] = key_of(key)
        case _, [_, *_]:
            raise ValueError(f"not a call: {text}")
    return call


def are_expected(results: list[Json], expected: str) -> bool:
    if not expected:
        return not any("error" in result for result in results)
    pairs = zip(results, expected.split(" & "), strict=True)
    return all(any(is_expected(result, choice) for choice in choices.split(" or ")) for result, choices in pairs)


def is_expected(result: Json, expected: str) -> bool:
    if "error" in result:
        return expected == kind_of(result["error"])
    word, _, source = expected.partition(" from ")
    if bounds := re.fullmatch(r"(\d+)\.\.(\d+)", word):
        return int(bounds[1]) <= result["value"] <= int(bounds[2])
    # As text, because Python takes 0 and false for equal.
    is_equal = json.dumps(result["value"], sort_keys=True) == json.dumps(value_of(word), sort_keys=True)
    return is_equal and source in ("", result.get("source"))


def kind_of(error: str) -> str:
    if LOADER_ERROR in error:
        return "fails"
    return "undecodable" if re.search("decode|of another type", error) else "unavailable"
