"""Translation of control requests into changes, and of the core's state into replies."""

from mdcluster.requests.errors import RequestError
from mdcluster.requests.requests import DeviceLook, Requests
from mdcluster.requests.wish import Wish

__all__ = ["DeviceLook", "RequestError", "Requests", "Wish"]
