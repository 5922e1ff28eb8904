"""The daemon passes every safeguard that has a permissive default.

A safeguard should be a required argument. If it has a default, such as `lambda: True`, mypy does
not notice when the daemon stops passing it. This test finds all such defaults in the source:

* a constructor's argument whose default is None, or whose type is a function;
* any other argument or dataclass field whose type is a function;
* a hook, which is a public attribute that a constructor sets to a stand-in for a function.

It then watches a daemon of each driver. No call there may use the default, and no hook may keep
it. For code that those daemons do not reach, each call in the source must pass the argument, and
some line must assign the hook. Every exception is listed below, with its reason.
"""

import ast
import importlib
import inspect
import sys
import threading
from collections import defaultdict
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import cache, partial, reduce

import pytest

from mdcluster.daemon import startup
from mdcluster.members.disks.member_disks import MemberDisks
from mdcluster.members.ownership import OwnerCheck
from mdcluster.runtime.effects.header_poll import HeaderPoller
from tests.support.assembled_daemon import DRIVERS, assembled_daemon, daemon_source
from tests.unit.conventions import syntax

pytestmark = pytest.mark.extended

NEVER_PASSED = {
    "the default is the real thing, and only tests replace it": """
        AgentFence.clock_ms Load.clock_s MemberDisks.now_s Recorder.clock_s RequestBuilder.now_s
        ReservationFence.clock_ms Runtime.clock_ms TimedJournal.clock_s Watchdog.clock_ms
        WriteGate.clock_ms _PassiveFence.clock_ms Registrations.make_lun WatchdogDevice.ioctl
        add.new_uuid create.new_uuid grow.new_uuid Mesh.limits Mesh.log NbdServer.limits
        Validator.now_s""",
    "only tests inject faults": "EmbeddedDriver.injector",
    "only mdcadm shows progress": "Client.call.progress Client.query.progress",
}
PASSED_WHERE_NEEDED = {
    "None is the value of a setting that these daemons leave unset": """
        ControlServer.read_gid""",
    "only the kernel driver has reservations": "embedded:DeviceRegistry.after_scan",
    "the default is strict, and keeps the deadline": """
        Calls.while_md_waits.or_while Lane.run.extend Workers.run.keep_waiting""",
    "the default is strict, and stops the node": "start_vital.on_crash",
    "only a vital task has a handler": "_start.on_crash",
    "the queues that open and close a member write nothing": """
        IoQueue.before_batch IoQueue.on_idle IoQueue.on_write_timeout""",
    "the write gate guards a sync's writes; the I/O lease guards the others": """
        MemberIo.start_write.check MemberIo.write.check""",
    "only some decisions have read the disks": "Copies.evidence",
    "the request for an agent's metadata has no secrets": "run_bounded.redact",
    "some callers poll for the result": "Survey.on_complete ReadProbe.on_done",
    "most calls have the urgency of their task": "Workers.urgency",
    "a verb that changes nothing has no dry run": "VerbHandlers.dry_run",
    "it changes only a report or its frequency": "HealthAssessment.paths PeriodicCheck.period_ms",
}
"""Some line of the source must still pass each of these.
A driver's name in front limits the excuse to that driver."""


@dataclass(frozen=True)
class Default:
    module: str
    owner: tuple[str, ...]  # the class for a constructor or a hook, or else the function
    name: str
    is_hook: bool = False
    is_field: bool = False

    def __str__(self):
        return ".".join((*self.owner, self.name))

    @property
    def function(self):
        found = reduce(getattr, self.owner, importlib.import_module(self.module))
        if inspect.isclass(found):
            return found.__new__ if issubclass(found, tuple) else found.__init__
        return inspect.unwrap(found)

    @property
    def parameters(self):
        return inspect.signature(self.function).parameters


@pytest.fixture(scope="module", autouse=True)
def forget_syntax_trees():
    yield
    syntax.forget()
    calls_and_assignments.cache_clear()


def source():
    """Return the texts by the names of their modules."""
    paths = ((path.removeprefix("mdcluster/"), text) for path, text in daemon_source().items())
    return {f"mdcluster/{path[:-3]}".replace("/", "."): text for path, text in paths}


@cache
def function_types():
    """Return `Callable` and the names of its aliases."""
    lines = (line for text in source().values() for line in syntax.parse(text).body)
    aliases = (x for x in lines if isinstance(x, ast.Assign) and isinstance(x.value, ast.Subscript))
    found = (x.targets[0].id for x in aliases if ast.unparse(x.value.value) == "Callable")
    return {"Callable", *found}


def is_function(annotation, value):
    if isinstance(annotation, ast.BinOp):  # Callable[...] | None
        annotation = annotation.left
    if isinstance(annotation, ast.Subscript):
        annotation = annotation.value
    return isinstance(value, ast.Lambda) or getattr(annotation, "id", "") in function_types()


def is_none(value):
    return isinstance(value, ast.Constant) and value.value is None


def hooks_in(constructor):
    for line in ast.walk(constructor):
        if isinstance(line, ast.Assign | ast.AnnAssign) and line.value:
            target = line.targets[0] if isinstance(line, ast.Assign) else line.target
            is_public = isinstance(target, ast.Attribute) and not target.attr.startswith("_")
            is_given = isinstance(line.value, ast.BoolOp)  # self.save = save or ...
            annotation = getattr(line, "annotation", None)
            if is_public and not is_given and is_function(annotation, line.value):
                yield target.attr


def defaults_in(module, body, owner=()):
    for node in body:
        if isinstance(node, ast.ClassDef):
            yield from defaults_in(module, node.body, (*owner, node.name))
        elif isinstance(node, ast.AnnAssign) and owner and node.value:
            is_field = node.target.id.islower() and not node.target.id.startswith("_")
            if is_field and is_function(node.annotation, node.value):
                yield Default(module, owner, node.target.id, is_field=True)
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            builds, args = node.name == "__init__", node.args
            positional = zip(args.args[::-1], args.defaults[::-1], strict=False)
            for arg, value in (*positional, *zip(args.kwonlyargs, args.kw_defaults, strict=True)):
                if value and (is_function(arg.annotation, value) or (builds and is_none(value))):
                    yield Default(module, owner if builds else (*owner, node.name), arg.arg)
            for name in hooks_in(node) if builds else ():
                yield Default(module, owner, name, is_hook=True)


@cache
def all_defaults():
    trees = ((module, syntax.parse(text)) for module, text in source().items())
    return [one for module, tree in trees for one in defaults_in(module, tree.body)]


@contextmanager
def watching():
    """Yield a table that says on exit, for each default that was reached, whether it was used."""
    by_code, used, hooks = defaultdict(list), defaultdict(bool), []
    for one in all_defaults():
        value = None if one.is_hook else one.parameters[one.name].default
        by_code[id(one.function.__code__)].append((one, value))

    def on_event(frame, event, _):
        for one, value in by_code.get(id(frame.f_code), ()):
            if one.is_hook and event == "return":
                made = frame.f_locals["self"]
                hooks.append((one, made, getattr(made, one.name)))
            elif not one.is_hook and event == "call":
                used[one] |= frame.f_locals[one.name] is value

    sys.setprofile(on_event)
    threading.setprofile(on_event)
    try:
        yield used
    finally:
        sys.setprofile(None)
        threading.setprofile(None)
    for one, made, value in hooks:
        used[one] |= getattr(made, one.name) is value


async def defaults_used(base, driver):
    with ExitStack() as watch:
        used = watch.enter_context(watching())
        async with assembled_daemon(base, driver):
            watch.close()  # The daemon takes some hooks back when it stops.
    return used


@cache
def calls_and_assignments():
    """Return the source's calls by the callee's name, and the attributes assigned from outside."""
    calls, assigned = defaultdict(list), set()
    found = {name: syntax.nodes(text, ast.Call, ast.Attribute) for name, text in source().items()}
    for module, node in ((name, x) for name, nodes in found.items() for x in nodes):
        if isinstance(node, ast.Call):
            callee, *args = node.func, *node.args
            if getattr(callee, "id", "") == "partial":
                callee, *args = args
            words = {word.arg: word.value for word in node.keywords}
            name = getattr(callee, "attr", None) or getattr(callee, "id", None)
            calls[name].append((module, callee, args, words))
        elif isinstance(node.ctx, ast.Store):
            is_own = getattr(node.value, "id", "") == "self"
            assigned.update(() if is_own else [node.attr])
    return calls, assigned


def arguments_of_calls(one):
    """Yield the arguments of each call that may mean the owner of this default, by their names."""
    names = [name for name in one.parameters if name not in ("self", "cls", "_cls")]
    required = {name for name in names if one.parameters[name].default is inspect.Parameter.empty}
    for module, callee, args, words in calls_and_assignments()[0][one.owner[-1]]:
        if isinstance(callee, ast.Name):
            found = getattr(importlib.import_module(module), callee.id, None)
            if getattr(found, "__module__", one.module) != one.module:
                continue  # Another module has something of the same name.
        if any(isinstance(arg, ast.Starred) for arg in args):
            yield dict.fromkeys(names)  # Only a running daemon shows what such a call passes.
        elif required <= (given := dict(zip(names, args, strict=False)) | words).keys() <= {*names}:
            yield given


def is_wired_in_source(one, quantifier=all):
    _, assigned = calls_and_assignments()
    if one.is_hook or (one.is_field and one.name in assigned):
        return one.name in assigned
    calls = [*arguments_of_calls(one)]
    return bool(calls) and quantifier(one.name in x and not is_none(x[one.name]) for x in calls)


def names_in(reasons):
    return {name for names in reasons.values() for name in names.split()}


def test_a_default_that_some_callers_may_use_is_replaced_by_another():
    needed = {name.rpartition(":")[2] for name in names_in(PASSED_WHERE_NEEDED)}
    assert needed - {str(one) for one in all_defaults() if is_wired_in_source(one, any)} == set()


async def test_each_permissive_default_is_replaced_or_has_a_reason(tmp_path):
    used = {driver: await defaults_used(tmp_path / driver, driver) for driver in DRIVERS}
    unwired = set()
    for one in all_defaults():
        reached = [driver for driver in DRIVERS if one in used[driver]]
        users = [driver for driver in reached if used[driver][one]]
        if users != reached:
            unwired |= {f"{driver}:{one}" for driver in users}
        elif users or not is_wired_in_source(one):
            unwired.add(str(one))
    excused = names_in(NEVER_PASSED) | names_in(PASSED_WHERE_NEEDED)
    assert not (new := sorted(unwired - excused)), f"pass these, or list them with a reason: {new}"
    assert not (stale := sorted(excused - unwired)), f"these need no excuse any more: {stale}"


async def test_a_used_default_and_a_dropped_hook_are_found(tmp_path, monkeypatch):
    monkeypatch.setattr(startup, "MemberDisks", partial(MemberDisks, now_s=lambda: 1))
    monkeypatch.setattr(startup, "HeaderPoller", lambda _, *args: HeaderPoller(OwnerCheck(), *args))
    used = {str(one): x for one, x in (await defaults_used(tmp_path / "d", "kernel")).items()}
    assert used["Runtime.clock_ms"] and not used["MemberDisks.now_s"]
    assert used["OwnerCheck.on_write_refused"] and not used["Runtime.on_commit"]
