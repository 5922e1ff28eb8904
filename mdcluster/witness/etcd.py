"""A witness that is stored in etcd. docs/internals/FORMAT.md lists the keys.

Reads are linearizable, which is etcd's default. A write is never retried, and succeeds only if its
key is unchanged since the last read. A delayed write therefore cannot overwrite a later write.
"""

from base64 import b64decode, b64encode
from contextlib import suppress
from typing import Final
from uuid import UUID, uuid4, uuid5

from mdcluster.config.quorum import QuorumSettings
from mdcluster.core.model.ids import NodeId
from mdcluster.witness import log
from mdcluster.witness.client import CODEC, Register, WitnessContents, WitnessError
from mdcluster.witness.etcd_gateway import EtcdGateway, Json

_ID_KEY: Final = "state/id"
_NODES_PREFIX: Final = "state/nodes/"


class EtcdWitness:
    kind = "etcd"
    block_bytes = 1
    refuses_late_writes = True

    def __init__(self, settings: QuorumSettings, cluster: str) -> None:
        self.location = settings.location
        self._settings = settings
        self._key_prefix = f"{settings.etcd_prefix.rstrip('/')}/{cluster}/v1/"
        self._gateway = EtcdGateway(settings)
        self._revisions: dict[str, str] = {}

    def close(self) -> None:
        self._gateway.close()

    def quota_warning(self) -> str | None:
        used, quota = self._gateway.metrics(
            "etcd_mvcc_db_total_size_in_bytes", "etcd_server_quota_backend_bytes"
        )
        if not 0 < quota <= 2 * used:
            return None
        return (
            f"etcd uses {used / quota:.0%} of its quota, and refuses all writes when that is full: "
            "run etcdctl compact and defrag, and set --auto-compaction-retention"
        )

    def probe(self) -> None:
        """Check the connection and the credentials without writing."""
        self._get_prefix("state/")

    def read(self) -> WitnessContents:
        etcd_id, values = self._get_prefix("state/")
        if _ID_KEY not in values:
            self.renew()
            etcd_id, values = self._get_prefix("state/")
        try:
            # Mix in etcd's cluster ID, so that an etcd restored as a new cluster is a new witness.
            found = uuid5(UUID(values.pop(_ID_KEY, b"").decode()), etcd_id)
        except ValueError:
            raise WitnessError(
                f"{self.location}: {self._key_prefix}{_ID_KEY} is no UUID; delete it"
            ) from None
        registers = (CODEC.decode_as(Register, value) for value in values.values())
        return WitnessContents(NodeId(str(found)), {one.record.node: one for one in registers})

    def write(self, register: Register, snapshot: bytes | None) -> None:
        values = {} if snapshot is None else {f"snapshots/{register.record.node}": snapshot}
        self._put_register(register, values)

    def write_piece(self, register: Register, piece: log.AreaPatch) -> None:
        area = f"logs/{register.record.node}/{piece.area}/"
        name = f"{area}{piece.offset_bytes:08}"
        rest = {"key": self._key(name + "\0"), "range_end": self._key(area + "\x7f")}
        self._put_register(register, {name: piece.data}, {"request_delete_range": rest})

    def _put_register(self, register: Register, values: dict[str, bytes], *also: Json) -> None:
        name = _NODES_PREFIX + register.record.node
        if not self._put({name: CODEC.encode(register), **values}, (_ID_KEY, name), *also):
            raise WitnessError(f"{self.location}: an earlier write arrived late; trying again")

    def read_snapshot(self, register: Register) -> bytes:
        if register.snapshot_is_log:
            area = f"logs/{register.record.node}/{register.snapshot_count % 2}/"
            pieces = sorted(self._get_prefix(area)[1].items())
            return b"".join(data for _, data in pieces)[: register.snapshot_bytes]
        name = f"snapshots/{register.record.node}"
        return self._get_prefix(name)[1].get(name, b"")

    def renew(self) -> None:
        # Ignore a failure, which only means that another node has just set a new witness ID.
        self._put({_ID_KEY: str(uuid4()).encode()}, unchanged=(_ID_KEY,))

    def _key(self, name: str) -> str:
        return b64encode((self._key_prefix + name).encode()).decode()

    def _get_prefix(self, prefix: str) -> tuple[str, dict[str, bytes]]:
        """Return etcd's cluster ID and the values under `prefix`, and record their revisions."""
        request = {"key": self._key(prefix), "range_end": self._key(prefix + "\x7f")}
        reply = self._post("kv/range", request, attempts=len(self._settings.etcd) + 1)
        found = {
            b64decode(item["key"]).decode(errors="replace").removeprefix(self._key_prefix): item
            for item in reply.get("kvs", ())
        }
        self._revisions = {name: item["mod_revision"] for name, item in found.items()}
        values = {name: b64decode(item.get("value", "")) for name, item in found.items()}
        return str(reply["header"]["cluster_id"]), values

    def _put(self, values: dict[str, bytes], unchanged: tuple[str, ...], *also: Json) -> bool:
        compare = [
            {"key": self._key(name), "target": "MOD", "mod_revision": self._revisions.get(name, 0)}
            for name in unchanged
        ]
        puts = [
            {"request_put": {"key": self._key(name), "value": b64encode(value).decode()}}
            for name, value in values.items()
        ]
        reply = self._post("kv/txn", {"compare": compare, "success": [*puts, *also]})
        return bool(reply.get("succeeded"))

    def _post(self, path: str, request: Json, attempts: int = 1) -> Json:
        for _ in range(attempts - 1):
            with suppress(WitnessError):
                return self._gateway.post(path, request)
        return self._gateway.post(path, request)
