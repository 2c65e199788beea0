"""Stands in for the production machines of a page, without root or systemd.

The machine 10.0.0.N is the loopback address 127.0.10.N and a folder with its /etc/slotcast and /var/lib/slotcast. The shell is on
one machine at a time, at first 10.0.0.1. A line that begins with `# On 10.0.0.N` goes to another; variables and the working folder
stay. machines.sh has the stand-ins for sudo and systemctl.
"""

import re
from pathlib import Path

from blocks import NETWORK

LOOPBACK_NETWORK = "127.0.10."
LOGIN = re.compile(r"^# On (10\.0\.0\.\d+).*", re.MULTILINE)
SYSTEM_FOLDER = re.compile(r"/(etc|var/lib)/slotcast\b")


def localize(text: str, folder: Path) -> str:
    text = LOGIN.sub(r"log_in \1", text).replace(NETWORK, LOOPBACK_NETWORK)
    return SYSTEM_FOLDER.sub(lambda match: f"{folder}/machines/current{match[0]}", text)
