"""The walk's requests to the control sockets. A slow change continues in the background."""

import subprocess
import threading
import time
import uuid
from contextlib import ExitStack, contextmanager

from mdcluster.control.arrays import ArrayDetail
from mdcluster.control.client import Client, RefusedError
from mdcluster.control.errors import ControlError, ProtocolError
from mdcluster.control.json_records import from_json
from mdcluster.control.status import ClusterStatus, WhyData
from mdcluster.control.verbs import ARGS, ArrayArgs, NoArgs, Verb
from mdcluster.core.model.reasons import Code
from tests.timings import TIMEOUT_S
from tests.walk.report import Violation

QUERY_S = 2.0
RETRY_S = 10.0
"""How long a change is retried, with the same proposal ID, after its daemon was killed."""
DONE, REFUSED, LOST = "done", "refused", "lost"


class Command(threading.Thread):
    """A thread that requests one change. It sets `outcome` at the end, and `code` on an error."""

    def __init__(self, admin, node, verb, args):
        words = " ".join(f"{key}={value}" for key, value in args.items())
        super().__init__(name=admin.shorten_paths(f"{node}: {verb} {words}"), daemon=True)
        self.verb, self.args = verb, args
        self.outcome = self.code = self.text = self.waiting = ""
        self._admin, self._node = admin, node

    def run(self):
        admin = self._admin
        args = ARGS[self.verb](proposal=str(uuid.uuid4()), **self.args)
        risky = Verb.RELEASE, Verb.ADD, Verb.ATTACH, Verb.MANAGE
        if self.verb is Verb.GROW or (self.verb in risky and args.force):
            args = args._replace(accept_risk=(args.array,))  # The models expect these losses.
        try:
            with Client(
                admin.nodes[self._node].socket,
                silence_timeout_s=TIMEOUT_S,
                reconnect_timeout_s=RETRY_S,
            ) as c:
                outcome, text = DONE, c.call(self.verb, args, self._progress).text
        except ControlError as error:
            admin.check_error(self.name, error)
            outcome, text = REFUSED if isinstance(error, RefusedError) else LOST, str(error)
            self.code = error.refusal.code
        admin.report.count(f"{self.verb} {outcome}")
        admin.report.log(
            f"    {self._node}: {self.verb} -> {outcome} {self.code} {admin.shorten_paths(text)}"
        )
        self.text, self.outcome = text, outcome

    def _progress(self, reply):
        self.waiting = reply.text


class Admin:
    def __init__(self, nodes, report):
        self.nodes, self.report = nodes, report
        self._commands = []
        self._clients = {}

    @property
    def pending(self):
        self._commands = [command for command in self._commands if command.is_alive()]
        return self._commands

    def shorten_paths(self, text):
        return text.replace(f"{self.nodes.images}/", "")

    def check_error(self, request, error):
        """Report a violation if the error indicates a bug. Refused or lost requests are normal."""
        bug = error.refusal.code in (Code.INTERNAL, Code.BAD_REQUEST)
        if bug or isinstance(error, ProtocolError):
            self.report.violation(f"{request}: {error}")

    def change(self, node, verb, args, wait_s=TIMEOUT_S):
        command = Command(self, node, verb, args)
        self.report.log(command.name)
        command.start()
        self._commands.append(command)
        command.join(wait_s)
        return command

    def dry_run(self, node, verb, args):
        self.query(node, verb, ARGS[verb](proposal=str(uuid.uuid4()), **args), dry_run=True)

    def query(self, node, verb, args, kind=None, dry_run=False):
        """Return the answer. If the request fails, return the `ControlError` instead."""
        query_s = QUERY_S * self.nodes.slowdown
        end_s = time.monotonic() + query_s

        def give_up(reply):
            if time.monotonic() > end_s:
                raise ControlError(reply.text)

        try:
            with self._client(node, query_s) as client:
                data = client.call(verb, args, give_up, dry_run=dry_run).data
            return from_json(kind, data, verb, strict=False) if kind else data
        except ControlError as error:
            self.check_error(f"{node}: {verb} {args}", error)
            return error

    @contextmanager
    def _client(self, node, query_s):
        """Keep a connection to a guest's daemon, since connecting costs as much as a query."""
        key = self.nodes.lasting_connection_key(node)
        client = self._clients.pop(key, None) or Client(
            self.nodes[node].socket, silence_timeout_s=query_s, reconnect_timeout_s=0
        )
        with ExitStack() as closing:
            yield closing.enter_context(client)
            if key:
                self._clients[key] = client
                closing.pop_all()

    def status(self, node):
        found = self.query(node, Verb.STATUS, NoArgs(), ClusterStatus)
        return found if isinstance(found, ClusterStatus) else None

    def waits(self):
        """Return everything that --why lists, or None if there is no writer."""
        found = self.query(self.nodes.awake_voters[0], Verb.WHY, NoArgs(), WhyData)
        return found.waiting if isinstance(found, WhyData) and found.writer else None

    def lookup(self, array, newest=True):
        """Return the array's detail or, if no voter supplies it, the last error's reason code."""
        code = Code.NO_WRITER
        for node in self.nodes.awake_voters:
            found = self.query(node, Verb.DETAIL, ArrayArgs(array.name, newest), ArrayDetail)
            if isinstance(found, ArrayDetail):
                return found
            code = found.refusal.code
        return code

    def detail(self, array, newest=True):
        found = self.lookup(array, newest)
        return found if isinstance(found, ArrayDetail) else None

    def mdcadm(self, node, *words):
        """Run a read-only `mdcadm` command. Only a traceback is a violation, not an exit code."""
        try:
            ran = self.nodes.run_tool(node, ["mdcadm", *words], 5)
        except subprocess.TimeoutExpired:  # The command may be waiting for a frozen node.
            return
        self.report.count("mdcadm reports")
        if "Traceback" in ran.stderr:
            raise Violation(f"{node}: mdcadm {' '.join(words)}: {ran.stderr}")
