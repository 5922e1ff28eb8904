"""A synchronous client for etcd's JSON gateway, with endpoint failover, TLS and logins.

A login needs etcd's leader and a slow password hash, so it could outlast the writer's lease. The
client therefore keeps its token until etcd rejects it, and adapts the login timeout to past logins.

etcd does not reject every invalid token. A simple token contains a raft index, which etcd waits for
(auth/simple_token.go, isValidSimpleToken), and a restore resets the index. So an endpoint that has
failed is next asked without the token. If it answers that and then fails again, the token is
dropped. An endpoint that is frozen or has no leader answers neither request, and costs no login.
"""

import re
import time
from typing import Any, Final
from urllib.parse import urlsplit

import requests

from mdcluster.config.quorum import QuorumSettings
from mdcluster.host.files import read_bounded
from mdcluster.witness.client import WitnessError

DEFAULT_PORT: Final = 2379
LOGIN_TIMEOUT_S: Final = 5.0
"""The timeout of the first login, and the upper limit for later logins."""
PASSWORD_BYTES_MAX: Final = 4096
_TOKEN_REJECTED_STATUSES: Final = (400, 401, 403)
"""etcd's HTTP statuses for an outdated login token. Such a request has not been executed."""

Json = dict[str, Any]


class EtcdGateway:
    """An etcd client that uses one endpoint until it fails, and then moves to the next."""

    def __init__(self, settings: QuorumSettings) -> None:
        self._settings = settings
        self._endpoint_index = 0
        self._token = ""
        self._failed_endpoints: set[int] = set()  # since the last success
        self._login_timeout_s = LOGIN_TIMEOUT_S
        self._timeout_s = settings.etcd_timeout_ms / 1000
        self._session = session = requests.Session()
        session.trust_env = False  # Ignore proxies and CA bundles from environment variables.
        session.verify = str(settings.etcd_ca_file) if settings.etcd_ca_file else True
        if cert := settings.etcd_cert_file:
            session.cert = str(cert), str(settings.etcd_key_file or cert)

    def close(self) -> None:
        self._session.close()

    def post(self, path: str, request: Json) -> Json:
        """Send a request, which etcd executes at most once. Raise `WitnessError` on failure."""
        doubted_token = ""
        try:
            if self._token and self._endpoint_index in self._failed_endpoints:
                doubted_token = self._token if self._answers_without_token() else ""
            response = self._send(path, request, self._timeout_s) if self._is_logged_in else None
            if response is None or (
                self._token and response.status_code in _TOKEN_REJECTED_STATUSES
            ):
                self._log_in()
                response = self._send(path, request, self._timeout_s)
            reply = _parse_reply(response)
        except requests.Timeout:
            why = "no answer in time"
        except (OSError, ValueError) as error:
            why = str(error)
        except KeyError, TypeError, AttributeError:
            why = "the answer is not etcd's"
        else:
            self._failed_endpoints.clear()
            return reply
        if self._token == doubted_token:
            self._token = ""
        self._failed_endpoints.add(self._endpoint_index)
        url = self._settings.etcd[self._endpoint_index]
        self._next_endpoint()
        raise WitnessError(f"etcd at {url}: {' '.join(why.split())[:400]}")

    def metrics(self, *names: str) -> list[float]:
        """Return the named metrics of the first endpoint that answers. A missing metric is 0."""
        text = ""
        for _ in self._settings.etcd:
            try:
                text = self._session.get(self._url("metrics"), timeout=LOGIN_TIMEOUT_S).text
                break
            except OSError:
                self._next_endpoint()
        found = dict(re.findall(r"^(\w+) (\d+(?:\.\d+)?(?:e\+\d+)?)$", text, re.MULTILINE))
        return [float(found.get(name, 0)) for name in names]

    def _answers_without_token(self) -> bool:
        """Try a linearizable read. etcd confirms its leader before it refuses an anonymous one."""
        url, request = self._url("v3/kv/range"), {"key": "AA=="}
        reply = self._session.post(
            url, json=request, timeout=self._timeout_s, allow_redirects=False
        )
        return reply.ok or reply.status_code in _TOKEN_REJECTED_STATUSES

    def _next_endpoint(self) -> None:
        self.close()
        self._endpoint_index = (self._endpoint_index + 1) % len(self._settings.etcd)

    def _url(self, path: str) -> str:
        parts = urlsplit(self._settings.etcd[self._endpoint_index])
        host = parts.netloc if parts.port else f"{parts.netloc.removesuffix(':')}:{DEFAULT_PORT}"
        return f"{parts.scheme}://{host}/{path}"

    def _send(self, path: str, request: Json, timeout_s: float) -> requests.Response:
        return self._session.post(
            self._url(f"v3/{path}"),
            json=request,
            headers={"Authorization": self._token} if self._token else {},
            timeout=timeout_s,
            allow_redirects=False,
        )

    @property
    def _is_logged_in(self) -> bool:
        return bool(self._token) or self._settings.etcd_password_file is None

    def _log_in(self) -> None:
        assert self._settings.etcd_password_file is not None
        self._token = ""
        password = read_bounded(self._settings.etcd_password_file, PASSWORD_BYTES_MAX)
        login = {"name": self._settings.etcd_user, "password": password.decode().rstrip("\r\n")}
        began_s, timeout_s = time.monotonic(), self._login_timeout_s
        try:
            self._token = _parse_reply(self._send("auth/authenticate", login, timeout_s))["token"]
        except requests.Timeout:
            self._login_timeout_s = min(1.25 * timeout_s, LOGIN_TIMEOUT_S)
            raise
        self._login_timeout_s = min(self._timeout_s + time.monotonic() - began_s, timeout_s)


def _parse_reply(response: requests.Response) -> Json:
    if not response.ok:
        raise ValueError(response.text or f"HTTP status {response.status_code}")
    reply: Json = response.json()
    if "cluster_id" not in reply["header"]:
        raise ValueError("the answer has no cluster id")
    return reply
