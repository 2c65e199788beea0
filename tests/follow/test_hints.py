"""What the tools and the nodes say about write-behind queues in a backup, and about TLS on one side only."""

from binascii import crc_hqx

import certificates
from harness import HOST, Server, Slotcast, new_port, slotcast
from remedies import new_folder, taken
from test_remedies_files import backup_of


def fill_queue(server: Server, key: str, number: int, value: str = "old", db: int = 0) -> None:
    fields = [field for field in map(str, range(200)) if crc_hqx(field.encode(), 0) % 16 == number]
    server.pipeline((["HSET", key, field, value] for field in fields), db)


def test_check_and_restore_name_the_write_behind_queues() -> None:
    source, target = Slotcast(), Slotcast()
    fill_queue(source, "{other-fields:7}", 3)
    fill_queue(source, "{expiring:7}", 7)
    source.call("EXPIRE", "{expiring:7}", 3600)
    source.call("SET", "{string:7}", "text")
    assert "write-behind" not in slotcast("backup", "--check", backup_of(source)).ends(0)

    fill_queue(source, "app:{views:12}", 12)
    fill_queue(source, "{large:0}", 0, "x" * (1 << 20))
    fill_queue(source, "{likes:4}", 4, db=2)
    folder = backup_of(source)
    for words in [("backup", "--check", folder), ("restore", folder, target.url)]:
        said = slotcast(*words).ends(0, "6 keys", "stop the workers", "delete these keys")
        assert taken(r"database 0 .* queues: (.*?)\. ", said) == "'app:{views:12}' '{large:0}'"
        assert taken(r"database 2 .* queues: (.*?)\. ", said) == "'{likes:4}'"
    assert target.call("EXISTS", "app:{views:12}", "{large:0}") == 2


def test_tools_suggest_rediss_at_a_tls_port() -> None:
    port = new_port()
    node = Slotcast("--tls-port", port, *certificates.flags(certificates.make(new_folder())))
    address = f"{HOST}:{port}"
    slotcast("status", address).ends(2, "begin the address with rediss://")
    for words in [("backup", address, new_folder()), ("restore", backup_of(node), address), ("follow", address, node.url)]:
        slotcast(*words).ends(1, "begin the address with rediss://")


def test_a_node_without_tls_cluster_names_the_directive() -> None:
    plain_port, other_port, tls_port = new_port(), new_port(), new_port()
    cluster = ["--cluster-enabled", "yes", "--cluster-seeds", f"{HOST}:{plain_port}", f"{HOST}:{other_port}"]
    tls = ["--tls-cluster", "yes", "--tls-port", tls_port, *certificates.flags(certificates.make(new_folder()))]
    Server("slotcast", [*cluster, *tls], other_port)
    plain = Server("slotcast", cluster, plain_port)
    plain.wait_for("is refused: it speaks TLS, but this node's bus does not: give all nodes the same tls-cluster")
    plain.wait_for("no connection to a node: it speaks TLS")
