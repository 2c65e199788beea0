"""The parts of docs/reference that come from here: the recipes, which are marked in the workers' sources, and the table."""

import re
import textwrap
from pathlib import Path

HERE = Path(__file__).resolve().parent
PAGE = HERE.parents[2] / "docs/reference/clients.md"
FIGURES = PAGE.with_name("performance.md")
SOURCES = ("java/src/**/*.*", "go/*.go", "node/*.mjs", "python/*.py")
IN_SOURCE = re.compile(r"(?://|#) recipe: ([^\n]+)\n(.*?)[ \t]*(?://|#) end of recipe", re.DOTALL)
IN_PAGE = re.compile(r"(<!-- recipe: ([^\n]+) -->\n```\w+\n)(.*?)(?=```)", re.DOTALL)
TABLE = re.compile(r"^\| client \| port \| settings \|.*\n(\|.*\n)*", re.MULTILINE)


def tested_recipes():
    files = [file for pattern in SOURCES for file in HERE.glob(pattern)]
    return {name: textwrap.dedent(code) for file in files for name, code in IN_SOURCE.findall(file.read_text())}


def printed_recipes():
    return {name: code for _, name, code in IN_PAGE.findall(PAGE.read_text())}


def update(table):
    """Without a table, only the recipes."""
    recipes = tested_recipes()
    page = IN_PAGE.sub(lambda found: found[1] + recipes[found[2]], PAGE.read_text())
    PAGE.write_text(page)
    if table:
        FIGURES.write_text(TABLE.sub(table, FIGURES.read_text()))
