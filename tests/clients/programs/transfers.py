"""usage: NODE=host:port OTHER_NODE=host:port transfers.py    redis-py's pipeline() and transaction() over keys of all shards.
One client moves money between accounts, and one at another node reads them. As ../failover.py wants a loop."""

import os

from looping import loop
from redis import Redis

writer, reader = (Redis.from_url(f"redis://{os.environ[name]}/0?socket_timeout=30") for name in ("NODE", "OTHER_NODE"))
balances = {f"account:{number}": 100 for number in range(7)}
accounts = list(balances)


def wrong_balances():
    pipeline = reader.pipeline()
    for account in accounts:
        pipeline.get(account)
    found = dict(zip(accounts, map(int, pipeline.execute())))
    return [] if found == balances else [f"the accounts have {found}, not {balances}"]


def step(turn):
    payer, payee, saver = (accounts[(turn + distance) % len(accounts)] for distance in (0, 1, 3))

    def save_half(pipeline):
        half = int(pipeline.get(payee)) // 2
        pipeline.multi()
        pipeline.decrby(payee, half).incrby(saver, half)
        return half

    writer.pipeline().decrby(payer, 10).incrby(payee, 10).execute()
    saved = writer.transaction(save_half, payee, value_from_callable=True)
    for account, change in ((payer, -10), (payee, 10 - saved), (saver, saved)):
        balances[account] += change
    return "; ".join(wrong_balances()) or None


writer.mset(balances)
loop(step, wrong_balances)
