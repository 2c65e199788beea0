"""What a move costs its source. Each test provokes a message, runs the commands in it, and completes the move."""

import re
from collections.abc import Callable

import pytest

from harness import HOST, Redis, Server, Slotcast, caught_up, follow, replicated, wait
from moves import advised, assert_unharmed, churn, cut_over, fill, following, leave_free, obey, settings
from proxy import Link, Proxy
from resp import encode, parse


def with_report(server: Server, change: Callable[[bytes], bytes]) -> str:
    """The URL of a proxy that changes the replies to INFO. It is enough for --check."""

    class Reporter(Proxy):
        def pass_replies(self, link: Link) -> None:
            with link.server.makefile("rb") as replies:
                while kind := replies.peek(1)[:1]:
                    if kind != b"$":
                        link.client.sendall(replies.readline())
                    elif (text := parse(replies)) is None:
                        link.client.sendall(b"$-1\r\n")
                    else:
                        link.client.sendall(encode(change(text) if text.startswith(b"# Server") else text).removeprefix(b"*1\r\n"))

    return Reporter(server.port).address


def backlog_is_raised_and_put_back(kind: str, policy: str) -> None:
    source, target = Redis(kind, "--maxmemory", "20mb", "--maxmemory-policy", policy, "--repl-backlog-size", "1mb"), Slotcast()
    fill(source, 2)
    before = settings(source)
    tool = following(source, target)
    tool.kill()
    churn(source, 2)
    tool.launch()
    tool.wait_for("no longer has the missing writes")
    obey(source, follow(source, target, "--check").ends(0))
    churn(source, 20)
    assert_unharmed(source)
    caught_up(source, target, tool)
    tool.wait_for("following: lag")
    tool.kill()
    churn(source, 2)
    obey(source, cut_over(source, target))
    assert (source.info()["sync_full"], settings(source)) == ("2", before)


def test_an_advised_backlog_fits_covers_a_break_and_is_put_back() -> None:
    backlog_is_raised_and_put_back("redis7", "allkeys-lru")


def oversized_backlog_is_refused(kind: str, policy: str, free_kb: int) -> None:
    source, target = Redis(kind, "--maxmemory-policy", policy, "--latency-tracking", "no"), Slotcast()
    fill(source, 2)
    leave_free(source, free_kb)
    follow(source, target, "--check").ends(1, "counts against its maxmemory")
    said = follow(source, target).ends(1, "refused")
    assert source.info()["repl_backlog_active"] == "0"
    obey(source, said)
    following(source, target)
    churn(source, 8)
    obey(source, cut_over(source, target))
    churn(source, 8)
    assert_unharmed(source)


def test_a_backlog_that_would_fill_the_source_is_not_created() -> None:
    oversized_backlog_is_refused("valkey", "noeviction", 600)


@pytest.mark.long
def test_backlogs_of_each_kind_and_policy() -> None:
    for kind, policy in [("redis7", "volatile-lru"), ("redis8", "noeviction"), ("valkey", "allkeys-lfu")]:
        backlog_is_raised_and_put_back(kind, policy)
        for free_kb in (600, 6000):
            oversized_backlog_is_refused(kind, policy, free_kb)


def test_what_has_made_room_for_the_backlog_is_not_put_back_too_early() -> None:
    source, target = Redis("redis8", "--repl-backlog-size", "1mb", "--maxmemory-policy", "allkeys-lru"), Slotcast()
    source.call("CONFIG", "SET", "latency-tracking", "no")
    fill(source, 2)
    leave_free(source, 700)
    obey(source, following(source, target).output(), "would evict about")
    churn(source, 3)
    said = cut_over(source, target)
    assert "maxmemory was" in said
    obey(source, said)
    churn(source, 1)
    assert_unharmed(source)


def test_a_replica_gets_advice_that_fits_its_own_memory() -> None:
    source, target = Redis("redis7", "--repl-backlog-size", "1mb", "--maxmemory-policy", "allkeys-lru"), Slotcast()
    replica = source.new_replica()
    replica.call("CONFIG", "SET", "maxmemory", "12mb")
    said = following(source, target).output()
    for server in (source, replica):
        obey(server, said, f":{server.port}")
    churn(source, 12)
    replicated(source, replica)
    caught_up(source, target)
    source.call("FAILOVER", "TO", HOST, replica.port)
    wait("the old master follows", source.is_in_sync)
    cut_over(replica, target)


def test_copies_that_pass_the_output_limit_name_a_larger_one() -> None:
    source, target = Redis("redis7", "--repl-backlog-size", "16kb", "--rdb-key-save-delay", 100_000), Slotcast()
    source.call("CONFIG", "SET", "client-output-buffer-limit", "replica 100kb 0 0", "hz", 100, "rdbcompression", "no")
    fill(source, 2)
    tool = follow(source, target)
    tool.wait_until("it gives up", lambda: churn(source, 1) or not tool.is_running())
    source.call("CONFIG", "SET", "rdb-key-save-delay", 5000)
    before = settings(source)
    obey(source, tool.ends(1, "5 copies in a row"), "copies in a row")
    tool.launch()
    wait("the source forks", lambda: source.info()["total_forks"] == "6")
    churn(source, 2)
    tool.wait_for("following: lag")
    obey(source, cut_over(source, target))
    assert (source.info()["sync_full"], settings(source)) == ("6", before)


def test_the_checks_price_the_disk_and_the_output_limit() -> None:
    source, target = Redis("redis8", "--repl-backlog-size", "16kb", "--repl-diskless-sync", "no", "--rdb-key-save-delay", 5000), Slotcast()
    source.call("CONFIG", "SET", "client-output-buffer-limit", "replica 16kb 0 0")
    fill(source, 1)

    def write_after(report: bytes) -> bytes:
        churn(source, 1)
        return report

    said = follow(with_report(source, write_after), target, "--check").ends(0)
    obey(source, said, "breaks the copy off")
    obey(source, said, "its disk")
    tool = follow(source, target)
    wait("the source forks", lambda: source.info()["total_forks"] != "0")
    churn(source, 2)
    tool.wait_for("following: lag")
    assert "if you changed them before the import began" in cut_over(source, target)
    assert source.info()["sync_full"] == "1" and not (source.folder / "dump.rdb").exists()


@pytest.mark.long
def test_copies_that_the_disk_refuses_name_the_way_around_it() -> None:
    source, target = Redis("redis7", "--repl-diskless-sync", "no"), Slotcast()
    fill(source, 1)
    (source.folder / "dump.rdb").mkdir()
    obey(source, follow(source, target).ends(1, "If it is the disk"), "copies in a row")
    following(source, target)
    assert ["CONFIG", "SET", "repl-diskless-sync", "no"] in advised(cut_over(source, target))


def test_a_source_without_room_for_fork_or_backlog_moves_by_scan() -> None:
    source, target = Redis("valkey", "--maxmemory", "8mb"), Slotcast()
    fill(source, 2)
    source.call("CONFIG", "SET", "min-replicas-to-write", 2)
    small = with_report(source, lambda report: re.sub(rb"total_system_memory:\d+", b"total_system_memory:5000000", report))
    said = follow(small, target, "--check").ends(1, "needs no fork", "needs no backlog", "one real replica fewer")
    [flag] = set(re.findall(r"begin with (--[\w-]+)", said))
    following(source, target, flag)
    assert advised(cut_over(source, target, flag)) == [["CONFIG", "SET", "min-replicas-to-write", "2"]]
    assert (source.info()["total_forks"], source.info()["repl_backlog_active"]) == ("0", "0")


def test_abort_names_former_settings_also_of_a_silent_source() -> None:
    source, target = Redis("redis7", "--min-replicas-to-write", 1, "--repl-backlog-size", "3mb"), Slotcast()
    before = settings(source)
    following(source, target).kill()
    source.call("CONFIG", "SET", "min-replicas-to-write", 99, "repl-backlog-size", "9mb")
    obey(source, follow(source, target, "--abort").ends(0))
    assert settings(source) == before
    following(source, target).kill()
    source.kill()
    follow(source, target, "--abort").ends(0, "repl-backlog-size (was 3mb)", "min-replicas-to-write (was 1)")
