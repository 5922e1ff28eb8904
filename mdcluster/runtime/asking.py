"""Who asks for what: as events tell it, and --history keeps it.

A proposal's id may say who made it: `USER@HOST/...` (mdcadm), or the boot of a daemon. Other nodes
take the user from there, so the daemon checks it against the credentials of the client.
"""

import hashlib
import os
from collections.abc import Callable, Mapping
from typing import Final

from mdcluster.control.access import Caller
from mdcluster.control.credentials import safe_name
from mdcluster.control.verbs import ChangeArgs, ManageArgs, Verb
from mdcluster.devnames import plain_name
from mdcluster.runtime.observe import Facts

BY_MAX: Final = 64
DEVICES_MAX: Final = 256


def asker(proposal: str, boots: Mapping[str, str]) -> str:
    """``USER@HOST``, or the name of the node whose daemon it was; '' if it does not say.

    boots: the names of nodes by their boot ids.
    """
    who, slash, _ = proposal.partition("/")
    if slash and "@" in who:
        return who[:BY_MAX]
    return next((boots[boot] for boot in boots if proposal.startswith(boot)), "")


def verified(proposal: str, caller: Caller, is_known: Callable[[str], bool]) -> str:
    """The id, or a substitute if it names another user. A retry gets the same, on any node."""
    claim = asker(proposal, {})
    if not claim or is_known(proposal):
        return proposal
    user, _, host = claim.partition("@")
    digest = hashlib.sha256(proposal.encode(errors="surrogatepass")).hexdigest()[:32]
    substitute = f"{caller.user}@{safe_name(host)}/{digest}"
    genuine = user in caller and host == safe_name(host)
    return proposal if genuine and not is_known(substitute) else substitute


def facts(verb: Verb, args: ChangeArgs, caller: Caller | None = None) -> Facts:
    """What is asked for, of which array, device or node, and by whom."""
    steps = args.steps if isinstance(args, ManageArgs) else ()
    found: Facts = {"change": ", ".join(dict.fromkeys(step.verb for step in steps)) or verb.value}
    array = getattr(args, "array", None) or getattr(args, "name", None)
    if array:
        found["array"] = plain_name(array)[:BY_MAX]
    devices = getattr(args, "devices", ()) or (getattr(args, "device", getattr(args, "keep", "")),)
    devices = tuple(dict.fromkeys(step.device for step in steps)) or devices
    for key, value in (("device", " ".join(devices)), ("node", getattr(args, "node", ""))):
        if value:
            found[key] = value[:DEVICES_MAX]
    if caller is not None:
        found["by"] = f"{caller.login}@{safe_name(os.uname().nodename)}"[:BY_MAX]
    elif who := asker(args.proposal, {}):
        found["by"] = who
    return found
