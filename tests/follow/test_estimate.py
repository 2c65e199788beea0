"""Compares the memory that the checks expect with what the keys then take, by type and size."""

import re

import pytest

from caches import MIB
from harness import Redis, Slotcast, caught_up, follow

# Adds keys with so many elements of so many bytes each. With 0 bytes, the lengths have a long tail.
FILL = """
local command, first, keys, elements, bytes = ARGV[1], tonumber(ARGV[2]), tonumber(ARGV[3]), tonumber(ARGV[4]), tonumber(ARGV[5])
math.randomseed(first)
for number = first, first + keys - 1 do
  for element = 1, elements do
    local length = bytes > 0 and bytes or math.min(100 / math.random(), 200000)
    local value = string.format('%06d', element) .. string.rep('v', length - 6)
    local words = ({HSET = {element, value}, ZADD = {element, value}, XADD = {'*', 'f', value}})[command] or {value}
    redis.call(command, 'cache:item:' .. number, unpack(words))
  end
end
"""
STRINGS = [("SET", 1, length) for length in (12, 100, 1000, 16370, 1_000_000, 0)]
SHAPES = [(5, 12), (100, 12), (1000, 100), (20_000, 100), (20, 0)]
COLLECTIONS = [(command, *shape) for command in ("HSET", "SADD", "ZADD", "RPUSH", "XADD") for shape in SHAPES]


def estimates_hold(kind: str) -> None:
    wrong = []
    for command, elements, length in STRINGS + COLLECTIONS:
        source = Redis(kind)
        target = Slotcast()
        step = max(1, 300_000 // (elements * (length + 50 if length else 1000)))
        while int(source.info("memory")["used_memory"]) < 9 * MIB:
            source.call("EVAL", FILL, 0, command, source.call("DBSIZE"), step, elements, length)
        tool = follow(source, target)
        tool.wait_for("following:")
        caught_up(source, target, tool)
        figure, unit = re.findall(r"keys take about ([\d.]+) ([KM])iB on a node", tool.output())[0]
        ratio = float(figure) * {"K": 1024, "M": MIB}[unit] / int(target.info("memory")["used_memory"])
        is_doubted = "own sizes stand in" in tool.output()
        line = f"{kind} {command} {elements} x {length or 'mixed'}: {ratio - 1:+.0%}{' (said to be unmeasured)' if is_doubted else ''}"
        print(line)
        if ratio < 0.8 or (ratio > 1.3 and not is_doubted):
            wrong.append(line)
        for process in (tool, source, target):
            process.kill()
    assert not wrong, wrong


@pytest.mark.long
def test_of_redis_7() -> None:
    estimates_hold("redis7")


@pytest.mark.long
def test_of_redis_8() -> None:
    estimates_hold("redis8")


@pytest.mark.long
def test_of_valkey() -> None:
    estimates_hold("valkey")
