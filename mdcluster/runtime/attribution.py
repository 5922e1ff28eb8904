"""Attribution of requests to users, for events and `--history`.

A request's ID (its "proposal") may begin with `USER@HOST/` or with a daemon's boot ID. Other nodes
take the user from the ID, so the daemon checks the ID against the client's credentials.
"""

import hashlib
import os
from collections.abc import Callable, Mapping
from typing import Final

from mdcluster.control.access import Caller
from mdcluster.control.credentials import safe_name
from mdcluster.control.verbs import ChangeArgs, ManageArgs, Verb
from mdcluster.host.devnames import array_name_of
from mdcluster.runtime.observe import EventFields
from mdcluster.status.request_options import request_options

NAME_MAX_CHARS: Final = 64
DEVICE_LIST_MAX_CHARS: Final = 256
_OPTIONS_MAX_CHARS: Final = 512


def proposer_of(proposal: str, names_by_boot_id: Mapping[str, str]) -> str:
    """Return the `USER@HOST` or the node that the request ID `proposal` names, or ''."""
    who, slash, _ = proposal.partition("/")
    if slash and "@" in who:
        return who[:NAME_MAX_CHARS]
    return next(
        (names_by_boot_id[boot] for boot in names_by_boot_id if proposal.startswith(boot)), ""
    )


def verified_proposal_id(proposal: str, caller: Caller, is_known: Callable[[str], bool]) -> str:
    """Return the request ID `proposal`, or a substitute if it names a user other than `caller`.
    A retry gets the same substitute on every node."""
    claimed_user = proposer_of(proposal, {})
    if not claimed_user or is_known(proposal):
        return proposal
    user, _, host = claimed_user.partition("@")
    digest = hashlib.sha256(proposal.encode(errors="surrogatepass")).hexdigest()[:32]
    substitute = f"{caller.user}@{safe_name(host)}/{digest}"
    genuine = user in caller and host == safe_name(host)
    return proposal if genuine and not is_known(substitute) else substitute


def request_fields(verb: Verb, args: ChangeArgs, caller: Caller | None) -> EventFields:
    """Return the event fields for a request: the change, its options, its subject and user."""
    steps = args.steps if isinstance(args, ManageArgs) else ()
    found: EventFields = {
        "change": ", ".join(dict.fromkeys(step.verb for step in steps)) or verb.value,
        "options": request_options(verb, args)[:_OPTIONS_MAX_CHARS],
    }
    if array := getattr(args, "array", None) or getattr(args, "name", None):
        found["array"] = array_name_of(array)[:NAME_MAX_CHARS]
    devices = getattr(args, "devices", ()) or (getattr(args, "device", getattr(args, "keep", "")),)
    devices = tuple(dict.fromkeys(step.device for step in steps)) or devices
    for key, value in (("device", " ".join(devices)), ("node", getattr(args, "node", ""))):
        if value:
            found[key] = value[:DEVICE_LIST_MAX_CHARS]
    if caller is not None:
        found["by"] = f"{caller.login}@{safe_name(os.uname().nodename)}"[:NAME_MAX_CHARS]
    elif who := proposer_of(args.proposal, {}):
        found["by"] = who
    return found
