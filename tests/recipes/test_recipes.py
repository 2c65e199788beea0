"""Runs the recipes of docs/clients.md as they are printed, on clusters of $SLOTCAST_BINARY.

Each runs at the port that the page states, and its production form with TLS and a password. The gate has three nodes with three
shards, like the trial. With --long there are also six nodes, of which each lacks half of the shards, and three with one shard.
It must work before and after its node is killed, and lose nothing. Needs Node, Maven, Go and HAProxy.
"""

import itertools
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
    shards: int
    is_secure: bool
    server: str = "slotcast"
    event: str = "kill"

    @property
    def nodes(self):
        return range(1, max(self.shards, 3) + 1)

    def __str__(self):
        return f"shards: {self.shards}" + ", TLS and password" * self.is_secure


IN_GATE = [Layout(3, False), Layout(3, True)]
LAYOUTS = [*IN_GATE, Layout(6, False), Layout(6, True), Layout(1, False)]
DJANGO = "Django in production"
WORKS = "works"
GOES_ON = "goes on after its node is killed"
RESTARTS = "restarts while that node is dead, and finds its data"
OUTLASTS_SILENCE = "fails no request when its next node falls silent"
OUTLASTS_THIRD = "fails no request when a third node is killed"


def check(outcomes, applications, claim, step):
    """Takes the applications through a step side by side. Notes why each has failed, or None, and returns those that have passed."""
    with ThreadPoolExecutor() as pool:
        runs = {application: pool.submit(step, application) for application in applications}
    for application, run in runs.items():
        error = run.exception()
        outcomes[application.recipe, claim] = error and f"{error}\n{application.log.read_text()[-2000:]}"
    return [application for application, run in runs.items() if not run.exception()]


def lose_other_nodes(cluster, sites, outcomes):
    """Takes Django through the loss of two nodes that have not been killed yet."""
    # It has been dead for as long as all applications took to restart.
    cluster.may_have_replaced_a_node = len(cluster.scenario.nodes) > 3
    cluster.start(VICTIM)
    cluster.wait_healthy()
    master = cluster.named_master(VICTIM)
    frozen, killed, *_ = sorted(set(cluster.scenario.nodes) - {VICTIM}, key=lambda node: node != master)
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


def claims(recipe, layout):
    if not layout.is_secure:
        return [WORKS, GOES_ON] if recipe.suits_trial else []
    further = [OUTLASTS_SILENCE, OUTLASTS_THIRD] if recipe.name == DJANGO else []
    return [WORKS, GOES_ON, RESTARTS, *further] if recipe.suits_production else []


def cases():
    for layout, recipe in itertools.product(LAYOUTS, printed.recipes()):
        marks = [pytest.mark.xdist_group("production" if layout.is_secure else "trial")]
        marks += [] if layout in IN_GATE else [pytest.mark.long]
        for claim in claims(recipe, layout):
            yield pytest.param(layout, recipe, claim, id=f"{recipe.name} ({layout}) {claim}", marks=marks)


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
