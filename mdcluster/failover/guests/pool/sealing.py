"""Encryption of a bundle, for a failover with LUKS, since the guest area lies outside that layer.

A sealed bundle shows only the definition without its passwords, which is all that the checks need.
The whole bundle is inside it, encrypted with AES-256-GCM. The nonce is an HMAC of the plaintext, so
only equal bundles share one, and a takeover need not write an unchanged bundle again.
"""

import hmac
import re
from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace
from importlib.util import find_spec
from typing import TYPE_CHECKING, Final

from mdcluster.core.model.failover import LayerKind
from mdcluster.failover.guests.libvirt.domain import Domain, GuestError
from mdcluster.failover.guests.pool.bundles import Bundle, decode, encode
from mdcluster.failover.model.records import Blocker, Spec

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

KEY_BYTES: Final = 32
WITHHELD: Final = b"withheld"
"""It stands for the ciphertext if there is no key. No other host can then start the guest."""
NO_LIBRARY: Final = "guests on LUKS need Python's cryptography; install mdcluster[luks]"
NO_PLACE: Final = (
    "the key for its TPM, UEFI variables and passwords needs a volume group or a mount on LUKS; "
    "add a small one with --with-array and --mount=auto"
)

_NONCE_BYTES: Final = 12
# libvirt itself hides just these two from a client that may not see secrets.
_PASSWORD: Final = re.compile(r"""(?<= passwd=)(?:"[^"<]*"|'[^'<]*')""")
_COOKIE: Final = re.compile(r"(<cookie [^<>]*>)[^<]*(?=</cookie>)")
_SECRET: Final = re.compile(
    r""" passwd=|<cookie |<nvram\b|<os [^<>]*firmware=.efi|<backend [^<>]*type=.emulator"""
)


def has_luks(spec: Spec) -> bool:
    return any(layer.kind is LayerKind.LUKS for layer in spec.layers)


def has_secrets(bundle: Bundle) -> bool:
    return bool(bundle.variables or bundle.tpm or _SECRET.search(bundle.xml + bundle.running_xml))


def without_passwords(xml: str) -> str:
    """Blank the passwords. They stay as placeholders, so that the checks know of them."""
    return _COOKIE.sub(r"\1-", _PASSWORD.sub("'-'", xml))


def has_library() -> bool:
    return find_spec("cryptography") is not None


def sealing_problems(spec: Spec, domains: Iterable[Domain]) -> Iterator[Blocker]:
    """Yield why this host could not store or restore the secrets of these guests."""
    secretive = [one.name for one in domains if _SECRET.search(one.xml)]
    if not (secretive and has_luks(spec)):
        return
    if not has_library():
        yield Blocker(NO_LIBRARY)
    kinds = [layer.kind for layer in spec.layers]
    has_group = LayerKind.LVM in kinds[kinds.index(LayerKind.LUKS) :]
    if not (has_group or any(one.is_mapped for one in spec.mounts)):
        yield from (Blocker(f"guest {name}: {NO_PLACE}") for name in secretive)


def seal(bundle: Bundle, key: bytes | None) -> Bundle:
    xml, running_xml = map(without_passwords, (bundle.xml, bundle.running_xml))
    # As a stub, it starts no guest with a blank TPM, even under an agent that ignores `sealed`.
    shown = Bundle(bundle.author, xml, running_xml, is_stub=True, sealed=WITHHELD)
    if key is None:
        return shown
    plain = encode(bundle)
    nonce = hmac.digest(_subkey(key, b"nonce"), plain, "sha256")[:_NONCE_BYTES]
    return replace(shown, sealed=nonce + _cipher(key).encrypt(nonce, plain, None))


def unseal(bundle: Bundle, keys: Collection[bytes]) -> Bundle | None:
    """Return the whole bundle, or None if none of the keys fits."""
    if bundle.sealed == WITHHELD or len(bundle.sealed) < _NONCE_BYTES:
        return None
    nonce, data = bundle.sealed[:_NONCE_BYTES], bundle.sealed[_NONCE_BYTES:]
    for cipher in map(_cipher, keys):
        from cryptography.exceptions import InvalidTag  # noqa: PLC0415 - needs mdcluster[luks]

        try:
            plain = cipher.decrypt(nonce, data, None)
        except InvalidTag:
            continue
        return decode(plain, bundle.domain.uuid)
    return None


def _subkey(key: bytes, purpose: bytes) -> bytes:
    return hmac.digest(key, purpose, "sha256")


def _cipher(key: bytes) -> AESGCM:
    try:
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # noqa: PLC0415
    except ImportError:
        raise GuestError(NO_LIBRARY) from None
    return AESGCM(_subkey(key, b"cipher"))
