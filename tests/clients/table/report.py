"""Keeps the verdicts of measured scenarios, and makes the manual's table and the list of missed targets from them."""

import json

from cells import CELLS, EVENTS, SERVERS, SHARDS, Scenario

# The longest pause with the manual's settings.
TARGETS_S = {"kill": 2, "restart": 1}
# A loop comes back to a shard every third tick, so it cannot tell pauses apart that differ by less.
RESOLUTION_S = 0.3


def load(folder):
    return {file.stem: json.loads(file.read_text()) for file in folder.glob("*.json")}


def save(folder, scenario, verdicts):
    """Cells that did not take part keep their earlier verdicts."""
    folder.mkdir(parents=True, exist_ok=True)
    merged = load(folder).get(str(scenario), {}) | {str(cell): verdict for cell, verdict in verdicts.items()}
    (folder / f"{scenario}.json").write_text(json.dumps(merged, indent=1))


def pair(results, cell, shards, event):
    """The verdicts on slotcast and on Redis; None for one that is not measured."""
    return [results.get(str(Scenario(server, shards, event)), {}).get(str(cell)) for server in SERVERS]


def figure(verdict):
    if not verdict:
        return "?"
    return "stuck" if verdict["is_stuck"] else f"{verdict['pause']:.1f}"


def table(results):
    columns = [(shards, event) for event in EVENTS for shards in SHARDS]
    heads = ["client", "port", "settings", *(f"{event}, {shards} shard{'s' * (shards > 1)}" for shards, event in columns)]
    rows = [heads, ["---"] * len(heads)]
    for cell in CELLS:
        row = [cell.client, cell.port, cell.settings]
        for column in columns:
            row.append(" / ".join(map(figure, pair(results, cell, *column))))
        rows.append(row)
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)


def missed_targets(cell, event, here, on_redis):
    yield from here["faults"][:1]
    if not cell.is_manual:
        if on_redis and here["pause"] > on_redis["pause"] + RESOLUTION_S:
            yield f"paused for {here['pause']} s, on Redis for {on_redis['pause']} s"
        return
    if event in TARGETS_S and here["pause"] > TARGETS_S[event]:
        yield f"paused for {here['pause']} s, more than {TARGETS_S[event]} s"
    if event == "restart" and here["errors"]:
        yield f"{sum(here['errors'].values())} error(s), such as {next(iter(here['errors']))}"


def misses(results):
    for event in EVENTS:
        for shards in SHARDS:
            for cell in CELLS:
                here, on_redis = pair(results, cell, shards, event)
                if here:
                    yield from (f"{event}, {shards} shard(s), {cell}: {miss}" for miss in missed_targets(cell, event, here, on_redis))
