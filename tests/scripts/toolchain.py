"""A copy of the build's scripts on a PATH where the compiler and its tools are fakes.

A "server" is a shell script that says how it was built.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
REAL = ("bash", "cat", "chmod", "cp", "dirname", "gzip", "install", "mkdir", "mktemp", "openssl", "realpath", "rm", "sed", "sh",
        "tar", "taskset", "uname")
FAKES = {
    "rustc": """
        case $* in
            *target-libdir) echo "$FAKES/lib" ;;
            *host-tuple) echo host ;;
            -vV) echo 'LLVM version: 22.1.2' ;;
        esac""",
    "cargo": """
        echo "$*" >> "$FAKES/builds"
        target= name=
        while (($#)); do
            case $1 in --target-dir) folder=$2 ;; --target) target=$2 ;; --bin | --package) name=$2 ;; esac
            shift
        done
        case ${CARGO_ENCODED_RUSTFLAGS-} in
            *-Cprofile-generate) how=instrumented ;;
            *-Cprofile-use=*) how="guided by $(cat "${CARGO_ENCODED_RUSTFLAGS#*-Cprofile-use=}")" ;;
            *) how=plain ;;
        esac
        version=$(sed -n '/^.workspace.package/,/^$/s/^version = "\\([^"]*\\)".*/\\1/p' Cargo.toml)
        mkdir -p "$folder/$target/release"
        printf '#!/bin/sh\\n[ "$1" = --version ] && echo "slotcast %s" || echo "%s"\\n' "$version" "$how" > "$folder/$target/release/$name"
        chmod +x "$folder/$target/release/$name"
        echo Finished >&2""",
    "llvm-profdata": """
        if [ "$1" = --version ]; then echo "LLVM version $FAKE_LLVM.0.0"; else cat "${@:4}" > "$3"; fi""",
    "strip": 'cp "$3" "$2"',
    "apt-get": 'echo "apt-get $*" >> "$FAKES/installs"',
    "rustup": 'echo "rustup $*" >> "$FAKES/installs"; exit "${FAKE_RUSTUP_STATUS-0}"',
}
# Appended to the real module, whose imports must still work.
TRAINING = """

def train(binary, generator):
    import subprocess

    if "FAKE_TRAINING_FAILS" in os.environ:
        raise RuntimeError("a node has died")
    Path(os.environ["LLVM_PROFILE_FILE"]).write_bytes(subprocess.check_output([binary]))
"""
GUIDED, PLAIN = "guided by instrumented", "plain"


class Checkout:
    """Of the scripts it has only those that the container engine is sent."""

    def __init__(self, folder: Path) -> None:
        self.root, self.fakes = folder / "source", folder / "fakes"
        self.programs = self.fakes / "path"
        self.programs.mkdir(parents=True)
        for name in REAL:
            (self.programs / name).symlink_to(shutil.which(name) or name)
        (self.programs / "python3").symlink_to(os.path.realpath(sys.executable))
        for name, text in FAKES.items():
            (self.programs / name).write_text(f"#!/usr/bin/env bash\nset -eu\n{text}\n")
            (self.programs / name).chmod(0o755)
        (self.fakes / "lib").mkdir()
        (self.fakes / "lib/libprofiler_builtins-0.rlib").touch()
        patterns = (ROOT / "deploy/Dockerfile.dockerignore").read_text().splitlines()
        self.copy("Cargo.toml", *(pattern[1:] for pattern in patterns if pattern.startswith("!scripts")))
        with (self.root / "scripts/lib/training.py").open("a") as training:
            training.write(TRAINING)
        self.environment = {"PATH": str(self.programs), "FAKES": str(self.fakes), "FAKE_LLVM": "22"}

    def copy(self, *paths: str) -> None:
        for path in paths:
            (self.root / path).parent.mkdir(parents=True, exist_ok=True)
            (shutil.copytree if (ROOT / path).is_dir() else shutil.copy)(ROOT / path, self.root / path)

    def shell(self, command: str, **variables: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([self.programs / "sh", "-c", command], cwd=self.root, env=self.environment | variables,
                              capture_output=True, text=True, timeout=120, check=False)

    def calls(self, kind: str) -> list[str]:
        """Those of `builds` or `installs` since the last look."""
        log = self.fakes / kind
        lines = log.read_text().splitlines() if log.exists() else []
        log.unlink(missing_ok=True)
        return lines
