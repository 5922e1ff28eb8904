"""mdclusterd, whose guest area answers JSON lines on the socket `guest-area` in its run directory.

A request is an array's UUID and a text for each guest to write, or null to only read. The reply has
all guests' texts, or the error's class, its text and its guests.
"""

import asyncio
import json
import sys
from functools import partial

from mdcluster.daemon import main
from mdcluster.daemon.service import Service
from mdcluster.runtime.guest_area import GuestAreaError


async def answer(area, reader, writer):
    array, changes = json.loads(await reader.readline())
    try:
        if changes is not None:
            await area.write(array, {guest: x and x.encode() for guest, x in changes.items()})
        digests = (await area.index(array)).digests.items()
        reply = {g: x and (await area.read(array, g, x)).decode() for g, x in digests}
    except GuestAreaError as error:
        reply = [type(error).__name__, str(error), getattr(error, "guests", ())]
    writer.write(json.dumps(reply).encode())
    writer.close()


async def start(self, owned, plain=Service._start):
    await plain(self, owned)
    path = self._live_config.settings.paths.run_dir / "guest-area"
    serve = partial(answer, self._core.runtime.guest_area)
    owned.callback((await asyncio.start_unix_server(serve, path, limit=1 << 24)).close)


if __name__ == "__main__":
    Service._start = start
    sys.exit(main.main())
