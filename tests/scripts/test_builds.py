"""scripts/package and the Dockerfile build with profile guidance, unless they are told not to or its tools are missing."""

import re
import subprocess
from pathlib import Path

from toolchain import GUIDED, PLAIN, ROOT, Checkout

WARNING = "WITHOUT profile guidance"


def for_packaging(folder: Path) -> Checkout:
    checkout = Checkout(folder)
    checkout.copy("scripts/package", "deploy/linux", "docs/reference/install.md", "LICENSE", "README.md", "cluster.conf")
    return checkout


def packaged(checkout: Checkout, flags: str = "", **variables: str) -> tuple[str, str]:
    """How the server in the tar file was built, and what the script said."""
    done = checkout.shell(f'tar -xzf "$(scripts/package {flags} tar)" --strip-components=2 --wildcards "*/bin/slotcast" && ./slotcast',
                          **variables)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip(), done.stderr


def test_a_package_has_profile_guidance_unless_told_not_to(tmp_path: Path) -> None:
    checkout = for_packaging(tmp_path)
    for flags, expected, builds in (("", GUIDED, 3), ("--no-pgo", PLAIN, 1), ("--binary target/release/slotcast", PLAIN, 0)):
        how, said = packaged(checkout, flags)
        assert (how, len(checkout.calls("builds"))) == (expected, builds), (flags, how, said)
        assert WARNING not in said, said


def test_a_package_names_missing_tools_and_builds_without(tmp_path: Path) -> None:
    checkout = for_packaging(tmp_path)

    def expect_fallback(*reasons: str, **variables: str) -> None:
        how, said = packaged(checkout, **variables)
        assert how == PLAIN and len(checkout.calls("builds")) == 1, (how, said)
        assert all(words in said for words in (WARNING, *reasons)), said

    expect_fallback("llvm-profdata of LLVM 22 is missing", FAKE_LLVM="14")
    for name in ("llvm-profdata", "openssl", "taskset", "../lib/libprofiler_builtins-0.rlib"):
        (checkout.programs / name).unlink()
    expect_fallback("rustup component add llvm-tools", "openssl is missing", "taskset is missing", "profiler runtime")
    refused = checkout.shell("scripts/pgo")
    assert refused.returncode == 1 and "llvm-profdata" in refused.stderr and not checkout.calls("builds"), refused
    (checkout.programs / "python3").unlink()
    expect_fallback("Python 3.15 or later is missing")


def test_a_failed_training_gives_no_package(tmp_path: Path) -> None:
    checkout = for_packaging(tmp_path)
    done = checkout.shell("scripts/package tar", FAKE_TRAINING_FAILS="1")
    assert done.returncode == 1 and "a node has died" in done.stderr and "--no-pgo" in done.stderr, done
    assert not (checkout.root / "target/packages").exists()


def build_stage(checkout: Checkout, **variables: str) -> subprocess.CompletedProcess[str]:
    """Carries out the ARG and RUN lines of the Dockerfile's first stage, and runs the server that they leave."""
    lines = (ROOT / "deploy/Dockerfile").read_text().replace("\\\n", " ").split("\nFROM ")[1].splitlines()
    defaults = dict(line.removeprefix("ARG ").split("=") for line in lines if line.startswith("ARG "))
    commands = [re.sub(r"^RUN( +--mount=\S+)*", "", line) for line in lines if line.startswith("RUN ")]
    script = " && ".join(f"({command})" for command in commands)
    assert script.count(" /slotcast ") == 1, script
    return checkout.shell(script.replace(" /slotcast ", " ./slotcast ") + " && ./slotcast", **defaults | variables)


def test_the_image_has_profile_guidance_unless_told_not_to(tmp_path: Path) -> None:
    checkout = Checkout(tmp_path)
    done = build_stage(checkout)
    assert done.stdout.strip() == GUIDED, done
    assert "rustup component add llvm-tools" in checkout.calls("installs")
    done = build_stage(checkout, PGO="no")
    assert done.stdout.strip() == PLAIN and WARNING not in done.stderr and not checkout.calls("installs"), done
    done = build_stage(checkout, PGO="false")
    assert done.returncode == 1 and "yes or no" in done.stderr, done


def test_the_image_builds_without_tools_that_do_not_install(tmp_path: Path) -> None:
    checkout = Checkout(tmp_path)
    (checkout.programs / "llvm-profdata").unlink()
    done = build_stage(checkout, FAKE_RUSTUP_STATUS="1")
    assert done.stdout.strip() == PLAIN and WARNING in done.stderr, done
