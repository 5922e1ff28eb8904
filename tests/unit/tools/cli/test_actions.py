"""The table of actions, against the table of options and the verbs of the control socket."""

import inspect

import pytest

from mdcluster.control.verbs import ARGS, Verb
from mdcluster.tools.cli.actions import ACTIONS, ACTIVATE_WITH_TIMEOUT, CallStyle
from mdcluster.tools.cli.options import OptionKind, OptionSupport
from mdcluster.tools.cli.table import OPTIONS


def test_every_supported_action_has_a_row():
    actions = {
        option.name
        for option in OPTIONS.values()
        if option.kind not in (OptionKind.ANY, OptionKind.PLAIN)
        and option.support is not OptionSupport.REFUSED
    }
    assert set(ACTIONS) == actions - {"misc"}  # Misc mode only groups other actions.


@pytest.mark.parametrize("name", [*ACTIONS, "activate --timeout"])
def test_a_row_fits_its_function_and_its_verb(name):
    action = ACTIONS.get(name, ACTIVATE_WITH_TIMEOUT)
    parameters = inspect.signature(action.load_function()).parameters.values()
    assert (
        ", ".join(p.name for p in parameters if p.kind != p.VAR_KEYWORD) == action.call_style.value
    )
    assert action.verb in ("", *Verb)
    if action.call_style is CallStyle.STEP:
        assert set(action.flags) <= set(OPTIONS)
        fields = {word.replace("-", "_") for word in (action.subject, *action.flags) if word}
        assert fields <= set(ARGS[Verb(action.verb)]._fields)
