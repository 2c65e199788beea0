"""Logins, TLS, a full server, and servers that will not do."""

import functools
import time

from balancer import Balancer
from slotcast_near_cache import ConfigurationError, RefusedError

import certificates
from clusters import SingleNode
from fixtures import Blocking, Case, eventually, until_exit, url
from loopback import new_port


@functools.cache
def tls_node():
    node = until_exit(SingleNode("slotcast"))
    node.tls_port = new_port()
    node.words += ["--tls-port", node.tls_port, *certificates.flags(certificates.make(node.folder))]
    node.restart()
    return node


class Threads(Case):
    def server_port(self):
        return tls_node().port

    def user(self, rules):
        self.other.execute_command("ACL", "SETUSER", self.key, "reset", "on", ">secret", *rules.split())
        return {"username": self.key, "password": "secret"}

    def check_works(self, cache):
        self.assertEqual(cache.get_or_load(self.key, lambda: 1), 1)
        self.wait_near(cache, self.key, 1)
        self.other.set(self.key, 2)
        self.wait_near(cache, self.key, 2)
        cache.set(self.key, 3)
        self.assertEqual([cache.get(self.key), cache.delete(self.key), cache.delete(self.key)], [3, True, False])

    def check_refused(self, cache, why):
        self.assertRaisesRegex(ConfigurationError, why, cache.get_or_load, self.key, self.fail)
        self.assertRaisesRegex(ConfigurationError, why, cache.set, self.key, 1)

    def test_tls_with_a_user_in_the_url(self):
        self.user("~* +@all")
        folder = tls_node().folder
        address = f"rediss://{self.key}:secret@127.0.0.1:{tls_node().tls_port}/0"
        options = {"ssl_certfile": str(folder / "node.crt"), "ssl_keyfile": str(folder / "node.key")}
        self.check_works(self.cache(address, ssl_ca_certs=str(folder / "ca.crt"), **options))
        self.check_refused(self.cache(address, **options), "certificate")

    def test_a_user_with_a_prefix_and_no_scripts(self):
        balancer = self.entered(Balancer(self.port))
        cache = self.cache(balancer.url, **self.user(f"~{self.key}* ~*:suffix +@read +@write +invalidations"))
        self.check_works(cache)
        self.assertRaises(RefusedError, cache.get, "foreign")
        cache.set("unheard:suffix", 1)
        self.assertEqual(cache.read("unheard:suffix"), (1, "cluster"))
        balancer.on_request = lambda chunk: b"IFVERSION" in chunk and self.other.set(self.key, 0)
        cache.set(self.key, "contended")
        self.assertEqual(cache.get(self.key), "contended")

    def test_logins_that_cannot_work(self):
        login = self.user("~* +@read +@write")
        self.check_refused(self.cache(**login), r"\+invalidations")
        self.check_refused(self.cache(**login | {"password": "wrong"}), "password")

    def test_redis_and_a_cluster_port(self):
        self.check_refused(self.cache(url(self.entered(SingleNode("redis")).port)), "not .* a slotcast server")
        self.check_refused(self.cache(url(super().server_port() - 3000)), "standalone-port")

    def test_a_database_that_the_server_lacks(self):
        self.check_refused(self.cache(db=100_000), "database")

    def test_a_cache_without_a_stream_refuses_the_same_servers(self):
        login = self.user("~* +@read +@write")
        self.check_refused(self.cache(max_entries=0, **login), r"\+invalidations")
        self.check_refused(self.cache(max_entries=0, **login | {"password": "wrong"}), "password")
        self.check_refused(self.cache(url(self.entered(SingleNode("redis")).port), max_entries=0), "not .* a slotcast server")
        self.check_refused(self.cache(url(super().server_port() - 3000), max_entries=0), "standalone-port")
        self.check_refused(self.cache(max_entries=0, db=100_000), "database")

    def test_the_first_address_may_be_dead(self):
        dead = self.entered(Balancer(self.port))
        dead.cut()
        self.check_works(self.cache([dead.url] * 3 + [f"127.0.0.1:{self.port}"]))

    def test_the_constructor_checks_its_arguments(self):
        address = url(self.port)
        self.assertRaisesRegex(ConfigurationError, "database 1", self.kind, address + "/1", db=2)
        self.assertRaisesRegex(ConfigurationError, "same database", self.kind, [address, address + "/1"])
        self.assertRaisesRegex(ConfigurationError, "db must be", self.kind, address, db=-1)
        for addresses in ([], "", address.replace("redis", "http"), f"{address},{address}"):
            self.assertRaises(ConfigurationError, self.kind, addresses)
        for option in ("max_entrys", "decode_responses"):
            self.assertRaisesRegex(ConfigurationError, option, self.kind, address, **{option: 1})
        for option in ("ttl", "timeout", "max_bytes", "max_staleness"):
            self.assertRaisesRegex(ValueError, option, self.kind, address, **{option: -1})

    def test_a_full_server_fails_neither_loads_nor_deletes(self):
        cache = self.cache()
        cache.set(self.key, 1)
        self.other.config_set("maxmemory-policy", "noeviction")
        self.other.set("ballast", "x" * 2_000_000)
        self.other.config_set("maxmemory", 1_000_000)
        self.addCleanup(self.other.config_set, "maxmemory", 0)
        self.assertRaisesRegex(RefusedError, "maxmemory", cache.set, self.key, 2)
        self.assertEqual([cache.delete(self.key), cache.delete(self.key)], [True, False])
        with self.assertLogs("slotcast_near_cache", "WARNING"):
            self.assertEqual(cache.read(self.key, lambda: 3), (3, "loader"))
        self.assertEqual(cache.stats().errors, 1)

    def test_hits_are_reported_and_an_idle_cache_reports_nothing(self):
        def touches():
            return self.other.info("commandstats").get("cmdstat_touch", {}).get("calls", 0)

        cache = self.cache(max_staleness=60)
        cache.set(self.key, 1)
        self.other.config_resetstat()
        for count in (1, 2):
            self.assertEqual(cache.read(self.key), (1, "near"))
            eventually("the hit is reported", lambda count=count: touches() == count)
        time.sleep(0.2)
        self.assertEqual((touches(), self.other.info("stats")["keyspace_hits"]), (2, 2))


class Asyncio(Threads):
    kind = Blocking
