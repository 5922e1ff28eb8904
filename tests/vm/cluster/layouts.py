"""Random layouts of file systems, options and bind mounts on the array `data`, as shell scripts."""

from dataclasses import dataclass, field

KINDS = ("plain", "partitions", "volumes", "subvolumes")
FLAGS = ("nosuid", "nodev", "noexec", "nodiratime", "nosymfollow")
TIMES = ("relatime", "relatime", "noatime", "strictatime")
OWN_OPTIONS = {
    "ext4": ("commit=17", "errors=remount-ro", "data=journal", "nodelalloc", "grpid"),
    "xfs": ("prjquota", "inode32", "largeio", "logbufs=4"),
    "btrfs": (),  # All subvolumes share theirs.
}
MKFS = {"ext4": "mkfs.ext4 -qF -E nodiscard", "xfs": "mkfs.xfs -qfK", "btrfs": "mkfs.btrfs -qfK"}
TOPS = ("/srv/lay", "/var/lib/lay")
TABLE = "findmnt --raw --noheadings -o TARGET,FSROOT,FSTYPE,OPTIONS,UUID | grep -E '^(/srv|/var/lib)/lay' | sort -u"  # noqa: E501
FILES = f"find {' '.join(TOPS)} -type f -size +0 -exec md5sum {{}} + | sort"


@dataclass
class Layout:
    commands: list = field(default_factory=list)
    points: list = field(default_factory=list)

    @property
    def script(self):
        return "\n".join(self.commands)


def draw(rng, kind):
    layout = Layout([f"wipefs -qa /dev/md_data; mkdir -p {' '.join(TOPS)}"])
    systems = _file_systems(rng, kind, layout.commands)
    for number, (device, fs, fixed) in enumerate(systems):
        parent = rng.choice([TOPS[0], *layout.points])
        own = rng.sample(OWN_OPTIONS[fs], min(rng.randrange(3), len(OWN_OPTIONS[fs])))
        point = f"{parent}/{rng.choice(('fs', 'my-fs', 'my fs'))}{number}"
        options = ",".join((*fixed, *_flags(rng), *own))
        layout.commands += [f"mount -m -o {options} {device} '{point}'", _fill(rng, point)]
        layout.points.append(point)
    holders = [*layout.points]
    for number in range(rng.randint(1, 3)):
        _bind(rng, layout, rng.choice(holders), f"{TOPS[1]}/bound{number}")
    return layout


def _flags(rng):
    return [*rng.sample(FLAGS, rng.randrange(4)), rng.choice(TIMES)]


def _fill(rng, point):
    return f"mkdir -p '{point}/sub/dir'; echo {rng.random()} | tee '{point}'/{{,sub/,sub/dir/}}file"


def _file_systems(rng, kind, commands):
    """Append the commands that make them. Return each one's device, type and needed options."""
    count = rng.randint(2, 3)
    if kind == "subvolumes":
        commands.append(f"{MKFS['btrfs']} /dev/md_data; mount -m /dev/md_data /run/top")
        commands += [f"btrfs -q subvolume create /run/top/s{n}" for n in range(count)]
        commands.append("umount /run/top")
        return [("/dev/md_data", "btrfs", [f"subvol=s{n}"]) for n in range(count)]
    types, sizes = [rng.choice(("ext4", "xfs")), *["ext4"] * 2], ("304M", "16M", "16M")
    if kind == "plain":
        devices = ["/dev/md_data"]
    elif kind == "partitions":
        lines, label = "".join(f",{size}\\n" for size in sizes[:count]), rng.choice(("gpt", "dos"))
        commands.append(f"printf '{lines}' | sfdisk -q -X {label} /dev/md_data; udevadm settle")
        devices = [f"/dev/md_data{n + 1}" for n in range(count)]
    else:
        commands.append("vgcreate -qy lay-vg /dev/md_data")
        commands += [f"lvcreate -qy -n v{n} -L{sizes[n]} lay-vg" for n in range(count)]
        devices = [f"/dev/lay-vg/v{n}" for n in range(count)]
    commands += [f"{MKFS[fs]} {device}" for device, fs in zip(devices, types, strict=False)]
    return [(device, fs, []) for device, fs in zip(devices, types, strict=False)]


def _bind(rng, layout, holder, point):
    source = rng.choice(("", "/sub", "/sub/dir", "/sub/file"))
    make = f"touch {point}" if source.endswith("file") else f"mkdir {point}"
    layout.commands.append(f"{make}; mount --bind '{holder}{source}' {point}")
    if rng.random() < 0.7:
        cleared = "suid,dev,exec,atime,diratime,symfollow"
        options = ",".join((cleared, *_flags(rng), rng.choice(("rw", "ro"))))
        layout.commands.append(f"mount -o remount,bind,{options} {point}")
    layout.points.append(point)
