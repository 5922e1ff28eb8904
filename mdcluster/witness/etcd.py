"""etcd as the witness, through its JSON gateway. docs/FORMAT.md has the keys.

Reads are linearizable, which is etcd's default. A write is a transaction on the revision that was
last read and is never sent again: one whose answer was lost cannot overwrite a later one.
"""

from base64 import b64decode, b64encode
from typing import Any, Final
from urllib.parse import urlsplit
from uuid import UUID, uuid4, uuid5

from etcd3gw.client import Etcd3Client
from etcd3gw.exceptions import Etcd3Exception

from mdcluster.config.quorum import Quorum
from mdcluster.core.model import NodeId
from mdcluster.files import read_bounded
from mdcluster.witness.port import CODEC, Contents, Register, WitnessError

DEFAULT_PORT: Final = 2379
LOGIN_TIMEOUT_S: Final = 5.0
"""etcd hashes passwords slowly on purpose."""
PASSWORD_BYTES_MAX: Final = 4096
_ID: Final = "state/id"
_NODES: Final = "state/nodes/"

Json = dict[str, Any]


class EtcdWitness:
    """A witness back end. After an error it turns to the next endpoint."""

    kind = "etcd"

    def __init__(self, settings: Quorum, cluster: str) -> None:
        self.location = settings.location
        self._settings = settings
        self._root = f"{settings.etcd_prefix.rstrip('/')}/{cluster}/v1/"
        self._endpoint = 0
        self._client: Etcd3Client | None = None
        self._revisions: dict[str, str] = {}

    def close(self) -> None:
        client, self._client = self._client, None
        if client is not None:
            client.session.close()

    def probe(self) -> None:
        """Check the connection and the credentials without writing."""
        self._range("state/")

    def read(self) -> Contents:
        etcd_id, values = self._range("state/")
        if _ID not in values:
            self.renew()
            etcd_id, values = self._range("state/")
        try:
            # A restored etcd with a new cluster token has another id, and so is another witness.
            found = uuid5(UUID(values.pop(_ID, b"").decode()), etcd_id)
        except ValueError:
            raise WitnessError(
                f"{self.location}: {self._root}{_ID} is no UUID; delete it"
            ) from None
        registers = (CODEC.decode_as(Register, value) for value in values.values())
        return Contents(NodeId(str(found)), {one.record.node: one for one in registers})

    def write(self, register: Register, snapshot: bytes | None) -> None:
        node = register.record.node
        values = {_NODES + node: CODEC.encode(register)}
        if snapshot is not None:
            values[f"snapshots/{node}"] = snapshot
        if not self._put(values, unchanged=(_ID, _NODES + node)):
            raise WitnessError(f"{self.location}: an earlier write arrived late; trying again")

    def read_snapshot(self, register: Register) -> bytes:
        name = f"snapshots/{register.record.node}"
        return self._range(name)[1].get(name, b"")

    def renew(self) -> None:
        self._put({_ID: str(uuid4()).encode()}, unchanged=(_ID,))  # else another node has done it

    def _key(self, name: str) -> str:
        return b64encode((self._root + name).encode()).decode()

    def _range(self, prefix: str) -> tuple[str, dict[str, bytes]]:
        """The id of the etcd cluster, and the values below a prefix."""
        request = {"key": self._key(prefix), "range_end": self._key(prefix + "\x7f")}
        reply = self._post("kv/range", request, attempts=len(self._settings.etcd) + 1)
        found = {
            b64decode(item["key"]).decode(errors="replace").removeprefix(self._root): item
            for item in reply.get("kvs", ())
        }
        self._revisions = {name: item["mod_revision"] for name, item in found.items()}
        values = {name: b64decode(item.get("value", "")) for name, item in found.items()}
        return str(reply["header"]["cluster_id"]), values

    def _put(self, values: dict[str, bytes], unchanged: tuple[str, ...]) -> bool:
        compare = [
            {"key": self._key(name), "target": "MOD", "mod_revision": self._revisions.get(name, 0)}
            for name in unchanged
        ]
        puts = [
            {"request_put": {"key": self._key(name), "value": b64encode(value).decode()}}
            for name, value in values.items()
        ]
        return bool(self._post("kv/txn", {"compare": compare, "success": puts}).get("succeeded"))

    def _post(self, path: str, request: Json, attempts: int = 1) -> Json:
        for _ in range(attempts):
            url = self._settings.etcd[self._endpoint]
            try:
                client = self._client or self._connect(url)
                reply: Json = client.post(client.get_url(path), json=request)
                if "cluster_id" in reply["header"]:
                    return reply
                why = "the answer has no cluster id"
            except Etcd3Exception as error:
                why = error.detail_text or type(error).__name__
            except (OSError, ValueError) as error:
                why = str(error)
            except (KeyError, TypeError):
                why = "the answer is not etcd's"
            self.close()  # also drops an expired token
            self._endpoint = (self._endpoint + 1) % len(self._settings.etcd)
        raise WitnessError(f"etcd at {url}: {' '.join(why.split())[:400]}")

    def _connect(self, url: str) -> Etcd3Client:
        settings, parts = self._settings, urlsplit(url)
        self._client = client = Etcd3Client(
            host=parts.hostname or "",
            port=parts.port or DEFAULT_PORT,
            protocol=parts.scheme,
            ca_cert=settings.etcd_ca_file,
            cert_cert=settings.etcd_cert_file,
            cert_key=settings.etcd_key_file,
            timeout=LOGIN_TIMEOUT_S,
            api_path="/v3/",
        )
        client.session.trust_env = False  # no proxy or CA bundle from the environment
        if settings.etcd_password_file is not None:
            password = read_bounded(settings.etcd_password_file, PASSWORD_BYTES_MAX)
            login = {"name": settings.etcd_user, "password": password.decode().rstrip("\r\n")}
            reply = client.post(client.get_url("auth/authenticate"), json=login)
            client.session.headers["Authorization"] = reply["token"]
        client.timeout = settings.etcd_timeout_ms / 1000
        return client
