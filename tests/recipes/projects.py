"""Makes a project of each recipe: a function writes the printed code into an empty folder, and returns the command that runs it."""

import shutil
from pathlib import Path

from suites import JVM, PYTHON, build

HERE = Path(__file__).resolve().parent
CLIENTS = HERE.parent / "clients"
# The folder of tests/clients that pins each package.
NODE_PACKAGES = {"bullmq": "programs", "connect-redis": "programs", "express": "programs", "express-session": "programs", "redis": "caches"}
GO_IMPORTS = {"tls.": "crypto/tls", "os.": "os", "time.": "time", "redis.": "github.com/redis/go-redis/v9"}


def django(folder, code):
    shutil.copytree(HERE / "python", folder, dirs_exist_ok=True)
    (folder / "settings.py").write_text((folder / "settings.py").read_text() + code)
    return [PYTHON, "django_site.py"]


def celery(folder, code):
    shutil.copytree(HERE / "python", folder, dirs_exist_ok=True)
    (folder / "tasks.py").write_text(code)
    return [PYTHON, "celery_caller.py"]


def node(folder, code, program):
    shutil.copytree(HERE / "node", folder, dirs_exist_ok=True)
    (folder / "recipe.mjs").write_text(code)
    (folder / "node_modules").mkdir()
    for package, owner in NODE_PACKAGES.items():
        (folder / "node_modules" / package).symlink_to(CLIENTS / owner / "node_modules" / package)
    return ["node", program]


def spring_boot(folder, code):
    (folder / "application.properties").write_text(code)
    return ["java", *JVM, "-cp", f"{HERE}/java/target/classes:{HERE}/java/target/dependency/*", "recipes.Application"]


def go(folder, code):
    shutil.copytree(HERE / "go", folder, dirs_exist_ok=True)
    statements = "\n".join(line for line in code.splitlines() if not line.strip().startswith("//"))
    imports = "".join(f'import "{package}"\n' for use, package in GO_IMPORTS.items() if use in statements)
    (folder / "recipe.go").write_text(f"package main\n{imports}{code}")
    build(folder, "go", "build", "-buildvcs=false", "-ldflags=-s", "-o", "application")
    return [folder / "application"]


BY_HEADING = {
    "Django": django,
    "Django in production": django,
    "Django behind a load balancer": django,
    "Celery": celery,
    "BullMQ": lambda folder, code: node(folder, code, "jobs.mjs"),
    "Express sessions": lambda folder, code: node(folder, code, "sessions.mjs"),
    "Spring Boot": spring_boot,
    "Go": go,
}
