"""The filters of CLIENT LIST and CLIENT KILL, beside Valkey."""

import re
import shlex

from harness import Redis, Slotcast, SlotcastCluster, wait
from resp import Connection, ReplyError

# What each connection has sent.
CLIENTS = {
    "plain": "PING",
    "named": "CLIENT SETNAME Worker; CLIENT SETINFO LIB-NAME glide; CLIENT SETINFO LIB-VER 2.1; CLIENT NO-EVICT on",
    "capable": "CLIENT CAPA other Redirect; SELECT 2; CLIENT NO-EVICT on; CLIENT NO-TOUCH on",
    "subscriber": "AUTH ada secret; SUBSCRIBE news",
    "queueing": "CLIENT TRACKING on BCAST; MULTI",
    "monitor": "MONITOR",
}
NEGATABLE = """ID {plain}; ID {plain} {named} 99999; ID {plain} {named} NAME Worker; TYPE primary; TYPE pubsub; type NORMAL; TYPE other
ADDR {address}; LADDR 127.0.0.1:{port}; LADDR nowhere; IP 127.0.0.1; IP 127.0.0; USER ada; USER nobody; NAME Worker; NAME worker; NAME ''
LIB-NAME glide; LIB-NAME ''; LIB-VER 2.1; LIB-VER 2; DB 2; DB 0; DB 16; DB -1; DB x; CAPA r; CAPA ''; CAPA z
FLAGS N; FLAGS e; FLAGS Te; FLAGS eP; FLAGS P; FLAGS xtB; FLAGS O; FLAGS M; FLAGS ''; FLAGS Z
IDLE 9999; IDLE 0; IDLE x; MAXAGE 9999; MAXAGE 0; MAXAGE x; SKIPME yes; SKIPME maybe; OTHER 1; DB 0 NAME
NAME other NAME Worker; FLAGS e NOT-DB 2; ID {plain} {named} NOT-ID {named} NOT-ID {capable}; NAME Worker SKIPME no"""
FILTERS = [prefix + text for text in re.split(r"; |\n", NEGATABLE) for prefix in ("", "NOT-")]


class Clients:
    """CLIENTS, spread over some ports, and a `caller` at the first."""

    def __init__(self, *ports: int) -> None:
        self.port = ports[0]
        self.connections: dict[str, Connection] = {}
        self.ids: dict[str, int] = {}
        for nth, (name, requests) in enumerate({"caller": "ACL SETUSER ada on >secret +@all &*", **CLIENTS}.items()):
            self.connections[name] = connection = Connection(self.port if name == "subscriber" else ports[nth % len(ports)])
            self.ids[name] = connection.call("CLIENT", "ID")
            for request in requests.split("; "):
                connection.call(*request.split())

    def ask(self, verb: str, options: str = "") -> object:
        """The names of the listed connections, the number of the closed ones, or the error."""
        address = "{}:{}".format(*self.connections["plain"].socket.getsockname())
        words = shlex.split(options.format(address=address, port=self.port, **self.ids))
        try:
            reply = self.connections["caller"].call("CLIENT", verb, *words)
        except ReplyError as error:
            return str(error)
        return reply if verb == "KILL" else {name for name, number in self.ids.items() if f"\nid={number} " in f"\n{reply}"}

    def close_strangers(self) -> None:
        self.connections["caller"].call("CLIENT", "KILL", "NOT-ID", *self.ids.values())


def test_list_and_kill_select_as_in_valkey() -> None:
    def outcome(port: int, options: str) -> list[object]:
        clients = Clients(port)
        clients.close_strangers()
        results = [clients.ask("LIST", options), clients.ask("KILL", options)]
        return results if options == "NOT-NAME Worker SKIPME no" else [*results, clients.ask("LIST")]

    valkey = Redis("valkey")
    node = Slotcast()
    for options in FILTERS:
        found = outcome(node.port, options)
        expected = outcome(valkey.port, options)
        assert found == expected, (options, found, expected)


def test_idle_counts_from_the_last_request() -> None:
    for clients in [Clients(Redis("valkey").port), Clients(Slotcast().port)]:
        wait("a connection is idle", lambda c=clients: c.ask("LIST", "IDLE 2 ID {caller} {plain}") == {"plain"})
        assert clients.ask("LIST", "MAXAGE 1 ID {caller} {plain}") == {"caller", "plain"}
        assert clients.ask("KILL", "IDLE 2 ID {plain}") == 1


def test_filters_span_the_standalone_ports() -> None:
    ours = Clients(*SlotcastCluster(shards=1).standalone_ports)
    theirs = Clients(Redis("valkey").port)
    for options in FILTERS:
        if "{port}" not in options:
            assert ours.ask("LIST", options) == theirs.ask("LIST", options), options
    assert ours.ask("KILL", "FLAGS e") == theirs.ask("KILL", "FLAGS e") == 2
    assert ours.ask("LIST") == theirs.ask("LIST")
