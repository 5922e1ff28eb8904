"""The part that runs the administrator's start and stop programs."""

import asyncio

from mdcluster.failover.host.commands import Commands, ExecError
from mdcluster.failover.host.interpreters import missing_interpreter
from mdcluster.failover.model.records import Progress, Spec
from mdcluster.failover.parts.part import PartError, ServicePart


class NotBegunError(PartError):
    """The start or stop program could not be started, so it has had no effect."""


def described(spec: Spec) -> dict[str, str]:
    """Return the environment variables that tell the start and stop programs the failover's arrays,
    mounts, addresses and units. The device paths are not among them."""
    volumes = [one for one in spec.volumes if not one.is_bind]
    return {
        "MDCLUSTER_ARRAY": spec.name,
        "MDCLUSTER_ARRAYS": "\n".join(spec.arrays),
        "MDCLUSTER_MOUNT_POINTS": "\n".join(one.mount_point for one in volumes),
        "MDCLUSTER_MOUNT_OPTIONS": "\n".join(one.mount_options for one in volumes),
        "MDCLUSTER_ADDRESS": spec.address,
        "MDCLUSTER_ADDRESSES": "\n".join(spec.addresses),
        "MDCLUSTER_INTERFACE": spec.interface,
        "MDCLUSTER_UNITS": "\n".join(one.removesuffix(".service") for one in spec.units),
    }


class Programs(ServicePart):
    def __init__(self, commands: Commands, progress: Progress) -> None:
        self._commands, self._progress = commands, progress

    async def start(self) -> None:
        await self._run("start", self._progress.setup.start_program)

    async def is_up(self) -> bool:
        if self._progress.start_error:
            raise PartError(self._progress.start_error)
        return True

    async def stop(self) -> None:
        await self._run("stop", self._progress.setup.stop_program)

    async def _run(self, action: str, path: str) -> None:
        spec, setup = self._progress.job.spec, self._progress.setup
        pairs = zip(spec.volumes, self._progress.devices, strict=True)
        env = {
            "MDCLUSTER_ACTION": action,
            "MDCLUSTER_NODE": setup.node,
            "MDCLUSTER_DEVICES": "\n".join(device for one, device in pairs if not one.is_bind),
            **described(spec),
        }
        cannot_run = f"cannot run {action}_program {path}"
        # If `env` misses the interpreter, its exit code could as well be the program's own.
        if interpreter := missing_interpreter(path):
            raise NotBegunError(f"{cannot_run}: its interpreter {interpreter} is missing")
        try:
            async with asyncio.timeout(setup.timeout_ms / 1000):
                code = await self._commands.run_program(path, env)
        except TimeoutError:
            raise PartError(f"{action}_program has exceeded [failover] timeout_ms") from None
        except ExecError as error:
            raise NotBegunError(f"{cannot_run}: {error.strerror}") from None
        except OSError as error:
            raise PartError(f"{cannot_run}: {error.strerror}") from None
        if code:
            raise PartError(f"{action}_program has exited with code {code}")
