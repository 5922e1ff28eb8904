"""A file that remembers each member's device path across restarts. All calls block.

Cached paths are scanned first but always verified, so a lost or wrong file costs only a search.
"""

import json
import logging
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from mdcluster.core.model.ids import DeviceId
from mdcluster.host.files import Sync, read_bounded, replace_file

log = logging.getLogger(__name__)

PATH_CACHE_FILE: Final = "members.json"
FILE_MAX_BYTES: Final = 1 << 20


def load_path_cache(path: Path) -> dict[DeviceId, str]:
    try:
        data = json.loads(read_bounded(path, FILE_MAX_BYTES))
        if not isinstance(data, dict) or not all(isinstance(x, str) for x in data.values()):
            raise ValueError("expected a JSON object of paths")
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, RecursionError) as error:
        log.warning("ignoring %s: %s; scanning for members instead", path, error)
        return {}
    return {DeviceId(device): place for device, place in data.items()}


def save_path_cache(path: Path, paths: Mapping[DeviceId, str]) -> None:
    text = json.dumps(paths, indent=1, sort_keys=True) + "\n"
    # Without fsync, a power cut can leave an empty file on xfs.
    replace_file(path, text.encode(), Sync.CONTENTS)
