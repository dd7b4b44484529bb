"""The writ command does all work with a TPM or a keyring."""

import json
import subprocess
from typing import Any

from ._error import WritError


def writ(stdin: str, *args: str) -> Any:
    try:
        done = subprocess.run(["writ", *args, "--output=json"], input=stdin, capture_output=True, text=True, timeout=60)
    except (OSError, subprocess.TimeoutExpired) as e:
        raise WritError("command", f"a TPM or a keyring needs the writ command in PATH: {e}") from None
    if done.returncode:
        raise WritError("command", f"writ {args[0]}: {done.stderr.strip()}")
    return json.loads(done.stdout)
