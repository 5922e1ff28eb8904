"""Settings as dotted keys with secrets hidden, for comparing nodes and for bug reports."""

import json
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import fields, is_dataclass

from mdcluster.config.address import Address
from mdcluster.config.settings import Settings

HIDDEN = "(hidden)"
SECRET_CHARS_MIN = 4
"""Shorter secrets are not redacted, because they would match unrelated text in a log."""
_PUBLIC_OPTIONS = frozenset(
    {"ip", "ipaddr", "ipport", "plug", "port", "delay", "lanplus", "power_timeout", "power_wait"}
    | {"password_script", "identity_file", "status_file"}
    | {"username", "login", "method", "privlvl", "cipher", "region", "zone", "devices", "nodename"}
    | {"ssl", "ssl_insecure", "ssl_secure", "ssh", "secure", "use_sudo", "missing_as_off"}
    | {"inet4_only", "inet6_only", "login_timeout", "shell_timeout", "retry_on", "passwd_script"}
)
"""The fence agent options that are safe to show. Any other option may be a credential."""
_CLUSTER_WIDE_PREFIXES = (
    *("cluster_name", "timing.", "policy.", "resync.", "driver.kind"),
    *("quorum.last_man_standing", "quorum.etcd_prefix", "fence.preempt_abort"),
    *("fence.agent.verify", "fence.agent.action", "fence.agent.settle_ms"),
    "fence.agent.power_on_first",
)


def flatten_settings(settings: Settings) -> dict[str, str]:
    found = dict(_flatten("", settings))
    for key in found:
        if _is_secret(key):
            found[key] = HIDDEN
    return found


def cluster_wide_settings(settings: Settings) -> dict[str, str]:
    flat = flatten_settings(settings)
    found = {key: value for key, value in flat.items() if key.startswith(_CLUSTER_WIDE_PREFIXES)}
    return found | {"fence.order": ", ".join(settings.fence.providers(settings.driver.kind))}


def changed_keys(old: Settings, new: Settings) -> list[str]:
    before, after = dict(_flatten("", old)), dict(_flatten("", new))
    return [key for key in before | after if before.get(key) != after.get(key)]


def secret_values(settings: Settings) -> set[str]:
    return {value for key, value in _flatten("", settings) if _is_secret(key)}


def secret_options(options: Mapping[str, str]) -> set[str]:
    return {value for name, value in options.items() if name not in _PUBLIC_OPTIONS}


def without_secrets(text: str, secrets: Iterable[str]) -> str:
    """Hide each secret in `text`, also in the JSON-escaped form that the log and history use."""
    for secret in sorted(secrets, key=len, reverse=True):
        if len(secret) >= SECRET_CHARS_MIN:
            for form in (
                secret,
                *(json.dumps(secret, ensure_ascii=x)[1:-1] for x in (False, True)),
            ):
                text = text.replace(form, HIDDEN)
    return text


def _is_secret(key: str) -> bool:
    is_option = key.startswith(("fence.agent.options.", "fence.agent.nodes."))
    return is_option and key.rpartition(".")[2] not in _PUBLIC_OPTIONS


def _flatten(key: str, value: object) -> Iterator[tuple[str, str]]:
    if is_dataclass(value) and not isinstance(value, Address):
        value = {f.name: getattr(value, f.name) for f in fields(value) if f.compare}
    if isinstance(value, Mapping) and value:
        for name, item in value.items():
            yield from _flatten(f"{key}.{name}" if key else name, item)
    elif isinstance(value, tuple):
        yield key, ", ".join(map(str, value))
    elif isinstance(value, bool):
        yield key, str(value).lower()
    else:
        yield key, "" if value is None or value == {} else str(value)
