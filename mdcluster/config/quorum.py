"""The `[quorum]` section of the settings, which configures the witness."""

from collections.abc import Iterator
from dataclasses import dataclass
from urllib.parse import urlsplit

from mdcluster.config.errors import InvalidValueError

ENDPOINTS_MAX = 9
TIMEOUT_LIMITS_MS = (50, 60_000)


@dataclass(frozen=True, slots=True)
class QuorumSettings:
    """With `last_man_standing`, the witness and any single host form a quorum."""

    disk: str | None = None
    etcd: tuple[str, ...] = ()
    last_man_standing: bool = False
    etcd_prefix: str = "/mdcluster"
    etcd_ca_file: str | None = None
    etcd_cert_file: str | None = None
    etcd_key_file: str | None = None
    etcd_user: str | None = None
    etcd_password_file: str | None = None
    etcd_timeout_ms: int = 700

    @property
    def location(self) -> str:
        """The witness's location as shown in messages, or '' if there is no witness."""
        return f"etcd at {', '.join(self.etcd)}" if self.etcd else self.disk or ""


def parse_endpoints(value: object) -> tuple[str, ...]:
    urls = [url.strip() for url in value.split(",")] if isinstance(value, str) else value
    if not isinstance(urls, list) or len(urls) > ENDPOINTS_MAX or not all(map(_is_endpoint, urls)):
        raise InvalidValueError(
            f'up to {ENDPOINTS_MAX} URLs without path or password, like ["https://etcd1:2379"]'
        )
    return tuple(urls)


def _is_endpoint(url: object) -> bool:
    if not isinstance(url, str) or len(url) > 300 or not url.isprintable() or " " in url:
        return False
    try:
        parts = urlsplit(url)
        extras = parts.path.strip("/") or parts.query or "@" in parts.netloc or parts.port == 0
    except ValueError:
        return False
    return parts.scheme in ("http", "https") and bool(parts.hostname) and not extras


def parse_user(value: object) -> str | None:
    if not isinstance(value, str) or len(value) > 256:
        raise InvalidValueError("a user name of up to 256 characters")
    return value or None


def find_conflicts(quorum: QuorumSettings) -> Iterator[tuple[str, str]]:
    """Yield (key, message) for each conflict between the `[quorum]` settings."""
    if quorum.disk and quorum.etcd:
        yield "etcd", "quorum.disk and quorum.etcd are both set; a cluster has one witness"
    if quorum.last_man_standing and not quorum.location:
        yield "last_man_standing", "quorum.last_man_standing needs quorum.disk or quorum.etcd"
    for pair in (("etcd_cert_file", "etcd_key_file"), ("etcd_user", "etcd_password_file")):
        for key, other in (pair, pair[::-1]):
            if getattr(quorum, key) and not getattr(quorum, other):
                yield key, f"quorum.{key} needs quorum.{other}"
    plain = [url for url in quorum.etcd if urlsplit(url).scheme == "http"]
    if plain and (quorum.etcd_ca_file or quorum.etcd_cert_file):
        yield "etcd", f"quorum.etcd: {plain[0]} would ignore the TLS files; use https://"
