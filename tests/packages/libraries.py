"""The crates and the npm package, as a registry would get them."""

import json
import os
import tarfile
from pathlib import Path

from commands import ROOT, expect, run, version

BUILD_TIMEOUT_S = 3600


def crates(folder: Path) -> None:
    """Cargo builds each package from its own files, so one that lacks a file fails here."""
    packages = json.loads(run("cargo", "metadata", "--no-deps", "--format-version=1", cwd=ROOT))["packages"]
    names = {package["name"]: package["version"] for package in packages if package["publish"] != []}
    expect({"slotcast", "slotcast-near-cache", "slotcast-wire"} <= set(names), "the server and its libraries can be published")
    # Cargo keeps the crates that it has unpacked by target folder and version, so a folder used before could build an earlier run's.
    environment = os.environ | {"CARGO_PROFILE_DEV_DEBUG": "0", "CARGO_TARGET_DIR": str(folder)}
    flags = [f"--package={name}" for name in names]
    run("cargo", "package", "--locked", "--allow-dirty", *flags, cwd=ROOT, env=environment, timeout=BUILD_TIMEOUT_S)
    for stem in (f"{name}-{number}" for name, number in names.items()):
        with tarfile.open(folder / f"package/{stem}.crate") as crate:
            expect(crate.extractfile(f"{stem}/LICENSE").read() == (ROOT / "LICENSE").read_bytes(), f"{stem} has the licence")


def install(folder: Path) -> None:
    """From the last commit, and from the checkout; without optimisation, which takes minutes."""
    environment = os.environ | {"CARGO_PROFILE_DEV_DEBUG": "0", "CARGO_TARGET_DIR": str(folder / "target")}
    for name, source in {"git": ["--git", ROOT.as_uri(), "slotcast"], "path": ["--path", ROOT]}.items():
        run("cargo", "install", "--locked", "--debug", "--root", folder / name, *source, env=environment, timeout=BUILD_TIMEOUT_S)
        expect(os.listdir(folder / name / "bin") == ["slotcast"], f"--{name} installs the server alone")
        expect(version() in run(folder / name / "bin/slotcast", "--version"), "it runs")


def npm(folder: Path) -> None:
    file = run("npm", "pack", "--silent", "--pack-destination", folder, "./clients/node", cwd=ROOT).strip()
    (folder / "package.json").write_text("{}")
    run("npm", "install", "--no-audit", "--no-fund", f"./{file}", "ioredis", cwd=folder, timeout=BUILD_TIMEOUT_S)
    installed = folder / "node_modules/slotcast-near-cache"
    expect((installed / "LICENSE").read_text() == (ROOT / "LICENSE").read_text(), "it has the licence")
    for path, files in json.loads((installed / "package.json").read_text())["exports"].items():
        expect((installed / files["types"]).is_file(), f"{path} has its types")
        script = f"console.log(Object.keys(await import('slotcast-near-cache{path[1:]}')).length)"
        expect(int(run("node", "--input-type=module", "--eval", script, cwd=folder)) > 0, f"{path} exports something")
