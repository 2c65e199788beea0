"""The examples of docs/near-cache.md run as they are printed, apart from their ports and time limits."""

import re
import subprocess
import sys
import unittest
from pathlib import Path

from fixtures import PATIENCE, shared_cluster

PAGE = Path(__file__).resolve().parents[3] / "docs/near-cache.md"
PATIENT = {"max_staleness": 2 * PATIENCE, "timeout": PATIENCE}
USE_OF_DJANGO = f"""
from django.conf import settings
from django.core.cache import cache

CACHES["default"]["OPTIONS"] = {PATIENT}
settings.configure(CACHES=CACHES)
cache.set("manual", "stored")
print(cache.get("manual"))
"""


def block(heading, language):
    section = PAGE.read_text().split(f"\n## {heading}\n")[1]
    return section.split(f"```{language}\n")[1].split("```")[0]


class Manual(unittest.TestCase):
    def output_of(self, example):
        program, ports = re.subn(r"\b710(\d)\b", lambda port: str(shared_cluster().standalone_port(int(port[1]))), example)
        self.assertEqual(ports, 3)
        done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def test_the_python_example_prints_what_the_page_shows(self):
        example = re.sub(r"(NearCache\(.*)\)", rf"\1, **{PATIENT})", block("Python", "python"))
        self.assertEqual(self.output_of(example), block("Python", "text"))

    def test_the_django_settings_give_a_working_cache(self):
        self.assertEqual(self.output_of(block("Django", "python") + USE_OF_DJANGO), "stored\n")
