"""The script `differential` as a module."""

import importlib.machinery
import importlib.util
from pathlib import Path

LOADER = importlib.machinery.SourceFileLoader("differential", str(Path(__file__).with_name("differential")))
differential = importlib.util.module_from_spec(importlib.util.spec_from_loader("differential", LOADER))
LOADER.exec_module(differential)
