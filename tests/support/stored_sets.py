"""Writes guests' sets as release 0.9 has. `tests/fixtures/guest-bundles-1` is a recorded one."""

import base64
import hashlib
import json
import zlib


def _text(data):
    return base64.b64encode(data).decode()


def store_set(state_dir, failover, *bundles, stamp=(1, 1), is_applied=False):
    """Return the set's digest. With `is_applied`, libvirt's files are marked as current."""
    digest = hashlib.sha256(json.dumps(sorted(x.xml for x in bundles)).encode()).hexdigest()[:16]
    for bundle in bundles:
        record = {
            "stamp": stamp,
            "xml": _text(zlib.compress(bundle.xml.encode())),
            "variables": _text(bundle.variables),
            "tpm": {name: _text(data) for name, data in bundle.tpm.items()},
        }
        files = {digest: record} | ({"applied": stamp} if is_applied else {})
        for folder, value in files.items():
            path = state_dir / "guests" / failover / folder / bundle.domain.name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(json.dumps(value))
    return digest
