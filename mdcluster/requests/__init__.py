"""Between control requests and the core: arguments to changes, what is known to answers."""

from mdcluster.requests.errors import RequestError
from mdcluster.requests.requests import DeviceLook, Requests
from mdcluster.requests.wish import Wish

__all__ = ["DeviceLook", "RequestError", "Requests", "Wish"]
