"""The calls with which earlier releases kept an array's device open."""

import logging
import threading
from typing import Any

from mdcluster._host.threads import start_call
from mdcluster.md.driver import DriverError
from mdcluster.md.kernel.linux.ioctl import MdDevice

log = logging.getLogger("mdcluster.md.kernel.device.array_device")
_OPEN_LOCK = threading.Lock()
_OPEN_WAIT_S = 0.5


def device_calls(cls: Any) -> Any:
    def keep_open(self: Any) -> None:
        """Keep the device open, so that no other program can stop it or make it read-only
        (do_md_stop, md_set_readonly). An open that waits for sync(2) finishes in the background."""

        def open_device() -> None:
            try:
                device = MdDevice(self.device_path)
            except DriverError as error:
                log.warning("array %s: cannot protect it from being stopped: %s", self.name, error)
                return
            with _OPEN_LOCK:
                if self._should_stay_open and self.handle is None:
                    self.handle = device
                    return
            device.close()

        self._should_stay_open = True
        start_call(open_device, name="md open").wait(_OPEN_WAIT_S)

    def close(self: Any) -> None:
        """Close the device. A close that waits for sync(2) finishes in the background."""
        with _OPEN_LOCK:
            opened, self.handle, self._should_stay_open = self.handle, None, False
        if opened is not None:
            start_call(opened.close, name="md close").wait(_OPEN_WAIT_S)

    cls.handle, cls.keep_open, cls.close = None, keep_open, close
    return cls


def array_calls(cls: Any) -> Any:
    def close_and_retry(self: Any, *args: Any, retry: Any = cls._retry_while_open) -> Any:
        self.close_device()
        return retry(self, *args)

    cls.drop_page_cache = lambda self: self.md.handle and self.md.handle.drop_page_cache()
    cls.close_device = lambda self: self.md.close()
    cls._retry_while_open = close_and_retry
    return cls
