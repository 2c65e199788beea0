"""Runs the recipes of docs/clients.md as they are printed, on clusters of three nodes of $SLOTCAST_BINARY.

Each runs at the port and with the shards that the page states, and its production form on one shard with TLS and a password.
It must work before and after its node is killed, and lose nothing. Needs Node, Maven, Go and HAProxy.
"""

import signal
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import pytest

import printed
import projects
from application import Application
from deployment import VICTIM
from on_slotcast import OnSlotcast


class Layout(NamedTuple):
    title: str
    shards: int
    is_secure: bool = False
    server: str = "slotcast"
    nodes: tuple[int, ...] = (1, 2, 3)
    event: str = "kill"


PRODUCTION = Layout("TLS and password", 1, is_secure=True)
DJANGO = "Django in production"
WORKS = "works"
GOES_ON = "goes on after its node is killed"
RESTARTS = "restarts while that node is dead, and finds its data"
OUTLASTS_SILENCE = "fails no request when its next node falls silent"
OUTLASTS_THIRD = "fails no request when the third node is killed"


def check(outcomes, applications, claim, step):
    """Takes the applications through a step side by side. Notes why each has failed, or None, and returns those that have passed."""
    with ThreadPoolExecutor() as pool:
        runs = {application: pool.submit(step, application) for application in applications}
    for application, run in runs.items():
        error = run.exception()
        outcomes[application.recipe, claim] = error and f"{error}\n{application.log.read_text()[-2000:]}"
    return [application for application, run in runs.items() if not run.exception()]


def lose_other_nodes(cluster, sites, outcomes):
    """Takes Django through the loss of the two nodes that have not been killed yet."""
    cluster.start(VICTIM)
    cluster.wait_healthy()
    master = cluster.named_master(VICTIM)
    frozen, killed = sorted(set(cluster.scenario.nodes) - {VICTIM}, key=lambda node: node != master)
    # A frozen node closes no connection, like a machine without power, so a request is in flight when the client gives it up.
    cluster.send(frozen, signal.SIGSTOP)
    sites = check(outcomes, sites, OUTLASTS_SILENCE, Application.use)
    cluster.send(frozen, signal.SIGCONT)
    cluster.wait_healthy()
    cluster.stop(killed, signal.SIGKILL)
    check(outcomes, sites, OUTLASTS_THIRD, Application.use)


def run_on_cluster(recipes, layout, outcomes):
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="slotcast-recipes-")))
        cluster = OnSlotcast(layout, folder)
        stack.callback(cluster.close)
        cluster.form()
        applications = [Application(recipe, cluster) for recipe in recipes]
        for application in applications:
            stack.callback(application.stop)
        applications = check(outcomes, applications, WORKS, Application.start_working)
        cluster.stop(VICTIM, signal.SIGKILL)
        applications = check(outcomes, applications, GOES_ON, Application.wait_working)
        if not layout.is_secure:
            return
        applications = check(outcomes, applications, RESTARTS, Application.start_working)
        sites = []
        for application in applications:
            if application.recipe.name == DJANGO:
                sites.append(application)
            else:
                application.stop()
        if sites:
            lose_other_nodes(cluster, sites, outcomes)


def cases():
    for recipe in printed.recipes():
        rows = []
        if recipe.suits_trial:
            rows += [(Layout(f"shards: {recipe.shards}", recipe.shards), claim) for claim in (WORKS, GOES_ON)]
        if recipe.suits_production:
            rows += [(PRODUCTION, claim) for claim in (WORKS, GOES_ON, RESTARTS)]
        if recipe.name == DJANGO:
            rows += [(PRODUCTION, claim) for claim in (OUTLASTS_SILENCE, OUTLASTS_THIRD)]
        for layout, claim in rows:
            group = pytest.mark.xdist_group("production" if layout.is_secure else "trial")
            yield pytest.param(layout, recipe, claim, id=f"{recipe.name} ({layout.title}) {claim}", marks=group)


@pytest.fixture(scope="module")
def outcomes_by_layout():
    return {}


@pytest.mark.parametrize(("layout", "recipe", "claim"), list(cases()))
def test_recipe(layout, recipe, claim, outcomes_by_layout, selected):
    """A layout's first test takes all its recipes through the faults of one cluster."""
    if layout not in outcomes_by_layout:
        run_on_cluster(selected("recipe", layout=layout), layout, outcomes_by_layout.setdefault(layout, {}))
    if failure := outcomes_by_layout[layout].get((recipe, claim), "an earlier step has failed"):
        pytest.fail(failure, pytrace=False)


def test_the_page_has_exactly_the_known_recipes():
    recipes = printed.recipes()
    assert sorted(recipe.name for recipe in recipes) == sorted(projects.BY_HEADING)
    assert all(recipe.suits_trial or recipe.suits_production for recipe in recipes)
