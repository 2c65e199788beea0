"""The tools read a server's errors, whatever those quote."""

import tempfile
from pathlib import Path

from harness import Redis, Slotcast, slotcast


def test_restore_goes_on_after_an_error_that_quotes_binary_arguments():
    node = Slotcast()
    redis = Redis()
    node.pipeline(("SET", f"key:{number}", number) for number in range(200))
    # The filter goes in chunks. The first begins with the count of its items, and 1,000 gives a byte that is no UTF-8.
    node.call("BF.RESERVE", "seen", 0.01, 20_000_000)
    node.call("BF.MADD", "seen", *range(1000))
    backup = Path(tempfile.gettempdir()) / "backup"
    slotcast("backup", node.url, backup).ends(0)

    slotcast("restore", backup, redis.url).ends(1, "seen", "Bloom module")

    assert redis.call("DBSIZE") == 200
