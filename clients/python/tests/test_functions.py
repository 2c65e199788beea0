"""The decorator and its keys."""

import asyncio
import datetime
import os
import subprocess
import sys
from decimal import Decimal
from http import HTTPStatus

from fixtures import Case, url


def pair(first, second=2):
    return first, second


class Functions(Case):
    def test_equal_calls_share_a_load_until_the_key_is_deleted(self):
        cache = self.cache()
        cached = cache.cached(ttl=100)(pair)
        self.assertEqual([cached(self.key), cached(self.key, 2), cached(second=2, first=self.key)], [[self.key, 2]] * 3)
        self.assertIn(self.other.ttl(cached.key(self.key)), range(70, 101))
        cache.delete(cached.key(self.key))
        cached(self.key)
        self.assertEqual((cache.stats().loads, cached.__name__), (2, "pair"))

    def test_an_annotation_may_name_a_class_that_is_defined_later(self):
        @self.cache().cached(self.key)
        def price(number: int) -> Price:
            return Price(number)

        class Price(int):
            pass

        self.assertEqual(price(7), 7)

    def test_different_arguments_have_different_keys(self):
        cached = self.cache().cached()(pair)
        values = [1, 1.0, True, "1", b"1", Decimal(1), [1], (1,), {1}, {1: 1}, {"1": 1}, [(1, 1)], None, "None", ["a,b"], ["a", "b"]]
        values += [frozendict({1: 1}), 200, HTTPStatus.OK, datetime.time(1), datetime.time(1, tzinfo=datetime.UTC)]
        self.assertEqual(len({*map(cached.key, values)}), len(values))

    def test_another_process_has_the_same_keys(self):
        program = f"import os, slotcast_near_cache as s; print(s.NearCache({url(self.port)!r}).cached()(os.getenv).key(set('abcdefg')))"
        printed = subprocess.check_output([sys.executable, "-c", program], text=True)
        self.assertEqual(printed.strip(), self.cache().cached()(os.getenv).key(set("abcdefg")))

    def test_what_has_no_sound_key_is_refused(self):
        cache = self.cache()
        self.assertRaisesRegex(TypeError, "key function", cache.cached()(pair), object())
        self.assertRaisesRegex(TypeError, "a name or a key", cache.cached(), lambda: 1)
        self.assertRaisesRegex(TypeError, "a name or a key", cache.cached(), self.id)
        self.assertRaisesRegex(TypeError, "parentheses", cache.cached, pair)
        self.assertRaisesRegex(TypeError, "AsyncNearCache", cache.cached(), asyncio.sleep)

    def test_a_method_with_a_key_function(self):
        class Product:
            number = 42

            @self.cache().cached(self.key, key=lambda product: str(product.number))
            def price(self):
                return 7

        self.assertEqual((Product().price(), self.other.get(f"{self.key}:42")), (7, b"7"))
