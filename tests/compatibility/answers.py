"""Requests and their replies in a form that is the same on every run, and the file that holds them."""

import functools
import hashlib
import json
import os

from nodes import Failure

LONGEST_REPLY = 2000  # characters of JSON; a longer reply is kept as its hash


def pairs(reply):
    return [list(pair) for pair in zip(reply[::2], reply[1::2], strict=True)]


def shortened(reply):
    text = json.dumps(reply)
    return reply if len(text) <= LONGEST_REPLY else {"length": len(text), "sha256": hashlib.sha256(text.encode()).hexdigest()}


# The same values of a megabyte are read from every replica at every step.
shortened_string = functools.cache(shortened)


def without_field(name, reply):
    if not isinstance(reply, list):
        return reply
    at = reply.index(name) if name in reply[::2] else len(reply)
    return [without_field(name, element) for element in reply[:at] + reply[at + 2:]]


def canonical(words, reply):
    """Without the order of replies that promise none."""
    if isinstance(reply, list):
        if words[0] == "HGETALL":
            reply = sorted(pairs(reply))
        elif words[0] in ("SMEMBERS", "FUNCTION") or words[:2] == ["ACL", "USERS"]:
            reply = sorted(reply, key=json.dumps)
        elif words[0] == "XINFO":
            # Versions before 5 lack it, and dump.rdb does not keep it.
            reply = without_field("active-time", reply)
    return shortened_string(reply) if isinstance(reply, str) else shortened(reply)


def answer(nodes, words, setup=(), address=None):
    if words[0] == "KEYS":
        # A client port lists the shards that the node leads, and so none whose leader is changing; a replica port the others.
        ports = [*nodes.addresses, *((host, port) for (host, _), port in nodes.replica_ports.items() if not setup)]
        return sorted({key for port in ports for key in nodes.ask(port, *words, setup=setup)})
    return canonical(words, nodes.route(words, setup, address)[1])


def exchanges(nodes, requests):
    """[setup, words, reply] for each (setup, words)."""
    return [[list(setup), list(words), answer(nodes, list(words), setup)] for setup, words in requests]


def difference(recorded, reply):
    """Both replies, from shortly before the place where they part."""
    old, new = json.dumps(recorded), json.dumps(reply)
    start = max(0, len(os.path.commonprefix([old, new])) - 40)
    return f"{new[start:start + 120]} instead of {old[start:start + 120]}"


def compare(nodes, recorded_exchanges, address=None):
    """Sends the requests again, to `address` first, and fails unless the replies are the recorded ones."""
    wrong = []
    # KEYS last: a request with a key waits until its shard's leader is ready, while KEYS leaves such a shard out.
    for setup, words, recorded in sorted(recorded_exchanges, key=lambda exchange: exchange[1][0] == "KEYS"):
        if (reply := answer(nodes, words, setup, address)) != recorded:
            wrong.append(f"{words!a} answers {difference(recorded, reply)}")
    if wrong:
        raise Failure(f"{len(wrong)} of {len(recorded_exchanges)} replies differ: {'; '.join(wrong[:3])}")


def save(path, recording):
    """JSON with one element of each list per line, so that it can be read and searched."""
    def lines(value):
        return "[\n" + ",\n".join(map(json.dumps, value)) + "\n]" if isinstance(value, list) and value else json.dumps(value)

    path.write_text("{\n" + ",\n".join(f'"{name}": {lines(value)}' for name, value in recording.items()) + "\n}\n")
