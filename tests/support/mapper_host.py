"""A fake host for the failover agent that also has LVM on LUKS."""

import shutil
from itertools import count

from mdcluster.core.model.failover import Layer, LayerKind
from mdcluster.failover.agent.check import host_problems
from mdcluster.failover.host.commands import CommandOutcome
from mdcluster.failover.host.stack import find_stack
from mdcluster.failover.model.records import HostSetup, Spec, Transient, VolumeSpec
from mdcluster.failover.parts.layers import Layers
from tests.support.failover_host import FakeHost

LUKS, LVM = Layer(LayerKind.LUKS, "secret"), Layer(LayerKind.LVM, "my-vg")
SPEC = Spec((VolumeSpec("data"), VolumeSpec("/dev/mapper/my--vg-a", "/srv/a")), layers=(LUKS, LVM))
SETUP = HostSetup("a", has_systemd=True)
UNIT = "systemd-cryptsetup@secret.service"


class MapperHost(FakeHost):
    """It also has device-mapper, and the commands that open and close `SPEC`."""

    def __init__(self, root):
        super().__init__(root)
        self.report, self.busy, self._numbers = "0|0|1|", set(), count()
        self.lvm_answers = {}
        self.dirs = {name: root / "sys/block" / name for name in ("md_data", "md_logs", "sda")}
        for name in self.dirs:
            self.write(f"sys/block/{name}/size", "8")
        (root / "sys/class").mkdir(exist_ok=True)
        (root / "sys/class/block").symlink_to("../block")
        for name in ("usr/sbin/lvm", "usr/sbin/dmsetup", "etc/key", "proc/1/mountinfo"):
            self.write(name, "")
        self.write("etc/crypttab", "secret /dev/md/data /etc/key noauto")

    def map(self, name, uuid, *below):
        number = next(self._numbers)
        self.dirs[name] = own = self.root / f"sys/block/dm-{number}"
        for key, value in {"dm/name": name, "dm/uuid": uuid, "dev": f"253:{number}"}.items():
            self.write(own / key, value)
        for lower in map(self.dirs.get, below):
            for links, target in ((own / "slaves", lower), (lower / "holders", own)):
                links.mkdir(exist_ok=True)
                (links / target.name).symlink_to(target)

    def mount(self, name, point, options="rw"):
        number = (self.dirs[name] / "dev").read_text()
        with (self.root / "proc/1/mountinfo").open("a") as table:
            print(
                next(self._numbers),
                1,
                number,
                "/",
                point,
                "rw,relatime - xfs x",
                options,
                file=table,
            )

    async def run(self, program, *words):
        if words[0] in ("lvmconfig", "tags"):
            return CommandOutcome(0, self.lvm_answers.get(words[-1], "  WARNING: any\n"))
        if program not in ("lvm", "dmsetup") and words[0] not in ("start", "stop"):
            return await super().run(program, *words)
        self.steps.append(" ".join(words))
        if words[0] == "start" and UNIT not in self.failing:
            self.map("secret", "CRYPT-LUKS2-1", "md_data")
        elif "--activate=y" in words and "my--vg-a" not in self.dirs:
            self.map("my--vg-a", "LVM-1", "secret")
        elif words[0] == "remove" and words[-1] not in self.busy:
            own = self.dirs.pop(words[-1])
            assert not any(own.glob("holders/*"))
            for link in [*self.root.glob(f"sys/block/*/holders/{own.name}")]:
                link.unlink()
            shutil.rmtree(own)
        return CommandOutcome(0, f"  WARNING: any\n  my-vg|{self.report}\n")

    @property
    def layers(self):
        return Layers(self.host, self, SETUP, SPEC)

    def found(self, *arrays):
        return find_stack(self.root, {name: f"/dev/md_{name}" for name in arrays}, Transient())

    async def problems(self):
        return await host_problems(self.host, SETUP, SPEC, [])
