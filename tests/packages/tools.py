"""The packagers and validators: taken from the PATH, or installed below target/packaging on first use."""

import os
import shutil
import sys

from commands import TARGET, Failure, run

FOLDER = TARGET / "packaging"
INSTALL_TIMEOUT_S = 1800
# Where the commands below leave their programs.
PLACES = ("cargo/bin", "helm/bin", "compose/bin", "python/bin", "node/node_modules/.bin")


def debian(package: str) -> list[list]:
    install = ["env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "install", "-y", "-q", "--no-install-recommends", package]
    return [["apt-get", "update", "-q"], install]


def conda(folder: str, package: str) -> list[list]:
    return [["micromamba", "create", "--yes", "--quiet", "--prefix", FOLDER / folder, "--channel", "conda-forge", package]]


INSTALLERS = {
    "cargo-deb": [["cargo", "install", "--locked", "--debug", "--root", FOLDER / "cargo", "cargo-deb@3.8.0"]],
    "docker-compose": conda("compose", "docker-compose=5.5"),
    "dockerfile-utils": [["npm", "install", "--no-audit", "--no-fund", "--prefix", FOLDER / "node", "dockerfile-utils@0.16.3"]],
    "dpkg-shlibdeps": debian("dpkg-dev"),
    "helm": conda("helm", "kubernetes-helm=4.2"),
    "ip": debian("iproute2"),
    "kubernetes-validate": [
        [sys.executable, "-m", "venv", FOLDER / "python"],
        [FOLDER / "python/bin/pip", "install", "--quiet", "kubernetes-validate==1.37.0"],
    ],
    "lintian": debian("lintian"),
    "systemd-analyze": debian("systemd"),
    "yq": debian("yq"),
}


def need(*programs: str) -> None:
    for folder in (str(FOLDER / place) for place in PLACES):
        if folder not in os.environ["PATH"].split(os.pathsep):
            os.environ["PATH"] += os.pathsep + folder
    for program in programs:
        if not shutil.which(program):
            try:
                for command in INSTALLERS[program]:
                    run(*command, timeout=INSTALL_TIMEOUT_S)
            except Failure as failure:
                raise Failure(f"{program} is not on the PATH, and installing it has failed: {failure}") from None
