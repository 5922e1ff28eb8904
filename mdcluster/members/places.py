"""Where members were found, for the time after a restart. Looked at first, never believed: a file
that is lost or wrong costs a search at worst. Blocking."""

import json
import logging
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from mdcluster.core.model import DeviceId
from mdcluster.files import read_bounded

log = logging.getLogger(__name__)

PLACES: Final = "members.json"
"""In the state directory."""
BYTES_MAX: Final = 1 << 20


def load_places(path: Path) -> dict[DeviceId, str]:
    """Nothing, if there is no such file yet or it cannot be read."""
    try:
        data = json.loads(read_bounded(path, BYTES_MAX))
        if not isinstance(data, dict) or not all(isinstance(x, str) for x in data.values()):
            raise ValueError("expected a JSON object of paths")
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, RecursionError) as error:
        log.warning("ignoring %s: %s; scanning for members instead", path, error)
        return {}
    return {DeviceId(device): place for device, place in data.items()}


def save_places(path: Path, places: Mapping[DeviceId, str]) -> None:
    """Whole or not at all. Raises OSError."""
    new = path.with_suffix(".new")
    with new.open("w", encoding="utf-8") as file:
        file.write(json.dumps(places, indent=1, sort_keys=True) + "\n")
        file.flush()
        os.fsync(file.fileno())  # or a power cut may leave it empty (xfs)
    new.replace(path)
