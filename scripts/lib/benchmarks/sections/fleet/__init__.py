"""What hundreds of near caches cost their own processes and the cluster, and how they get over the loss of a node.

  deployment     the cluster, and the writes beside the workers
  workers        starts and questions django_worker.py, node_worker.mjs and the Rust example fleet_worker
  recording      what real Django workers send, as the `scripts` that replayer.py plays
  subscribers    starts replayer.py beside the real workers
  worker_cost, cluster_cost, failover
                 the measurements
"""

from benchmarks.driver import Rows, drive, drive_apart
from benchmarks.sections.fleet import cluster_cost, failover, worker_cost
from benchmarks.sections.fleet.deployment import Deployment
from benchmarks.setup import Setup
from benchmarks.targets import allow_open_files

FILES_PER_SUBSCRIBER = 8
OTHER_FILES = 1024


def fleet(setup: Setup) -> Rows:
    """Near caches of many workers, at three nodes with twelve shards. 10 ms of CPU a second are 1 % of a core."""
    if setup.options.subscribers <= setup.options.workers:
        raise ValueError("--subscribers includes the real --workers, so it must be greater")
    allow_open_files(OTHER_FILES + FILES_PER_SUBSCRIBER * setup.options.subscribers)
    yield from drive(setup, worker_cost.cases(setup), Deployment, worker_cost.measure)
    yield from drive(setup, {"subscribers": None}, Deployment, cluster_cost.measure)
    yield from drive_apart(setup, {"failover": None}, failover.measure)
