"""The parts of `--setup` that need no host: its arguments, automatic choices and file edits."""

import tomllib

import pytest

from mdcluster.config.settings import parse_settings
from mdcluster.control.provision import DiskInfo, SetupError
from mdcluster.tools.cli import grammar
from mdcluster.tools.cli.values import UsageError
from mdcluster.tools.setup import choices, files, request
from mdcluster.tools.setup.choices import SharedDisk

KERNEL = "[driver]\nkind = 'kernel'\n"
AGENT = "[fence.agent]\ncommand = '/x'\n"
SITES = "[sites]\neast = '/dev/e*'\n"


@pytest.mark.parametrize(
    "word",
    [
        "-oProxyCommand=x",
        "a;b",
        "$(a)",
        "a b",
        "u@-x",
        "a,b",
        "a,site=",
        "a,name=x y",
        "a,name=x#",
        "a,address=1.2.3.4\n5.6.7.8",
        "a,key=x",
    ],
)
def test_a_host_is_never_an_option_a_command_or_a_second_line(word):
    with pytest.raises(UsageError):
        request.parse_hosts([word])


def test_host_options():
    (spec,) = request.parse_hosts(
        ["ops@a.example,name=x,address=h1,address=h2:9,site=east,preferred,fence.ssl=false"]
    )
    assert spec == request.HostSpec(
        "ops@a.example", "x", ["h1", "h2:9"], ["site=east", "preferred"], {"ssl": False}
    )
    with pytest.raises(UsageError, match="twice"):
        request.parse_hosts(["a", "root@A"])


def test_options_become_settings():
    line = "--sites=e=/dev/a*,w=/dev/b,e=/dev/c --setup a b --witness=http://x:1,http://y:1"
    command = grammar.parse([*line.split(), "--fence-agent=fence_apc,ip=p=q", "--name=prod"])
    settings = parse_settings(files.with_settings("", request.requested_settings(command.options)))
    assert settings.sites.devices == (("e", ("/dev/a*", "/dev/c")), ("w", ("/dev/b",)))
    assert settings.quorum.etcd == ("http://x:1", "http://y:1") and settings.cluster_name == "prod"
    assert str(settings.fence.agent.command) == "/usr/sbin/fence_apc"
    assert settings.fence.agent.options == {"ip": "p=q"}


@pytest.mark.parametrize(
    ("own", "resolved", "peers", "expected"),
    [
        (["10.0.0.1", "10.1.0.1"], ["10.1.0.1"], [], "10.1.0.1"),
        (["10.0.0.1", "fd00::1"], ["127.0.1.1"], [], "10.0.0.1"),
        (["10.0.0.1", "10.1.0.1"], ["127.0.1.1"], ["name", "10.1.0.2"], "10.1.0.1"),
        (["fd00::1"], [], [], "[fd00::1]"),
    ],
)
def test_address(own, resolved, peers, expected):
    assert choices.pick_address("a", own, resolved, peers) == expected


@pytest.mark.parametrize("own", [[], ["10.0.0.1", "10.1.0.1"]])
def test_an_address_is_not_guessed(own):
    with pytest.raises(SetupError, match="a,address="):
        choices.pick_address("a", own, [], [])


def test_shared_disks():
    def disk(serial, path="", **changes):
        return DiskInfo(path or f"/dev/disk/by-id/{serial}", serial, 1, reservable=True)._replace(
            **changes
        )

    both = [disk("good"), disk("", "/dev/sda1"), disk("unnamed", "/dev/sdb")]
    one = [*both, disk("local"), disk("used"), disk("paths"), disk("small")]
    other = [*both, disk("used", contents="xfs"), *[disk("paths")] * 2, disk("small", size_bytes=2)]
    assert [
        (x.path[-4:], x.reservable, x.unusable_reason) for x in choices.shared_disks([one, other])
    ] == [
        ("good", True, ""),
        ("/sdb", False, ""),
        ("used", True, "holds xfs"),
        ("aths", True, "has several paths; set up multipath"),
    ]


@pytest.mark.parametrize(
    ("text", "reservable", "expected"),
    [
        (KERNEL, [True, True], ["reservations", "reserve_all_members"]),
        (KERNEL + AGENT, [True, True], ["reservations", "reserve_all_members"]),
        (KERNEL, [True, True, False], ["watchdog"]),
        (KERNEL, [], ["watchdog"]),
        (KERNEL + AGENT, [False, False], []),
        (KERNEL + AGENT + SITES, [False, False], ["watchdog"]),
        ("", [], []),
    ],
)
def test_fencing_is_chosen_once(text, reservable, expected):
    disks = [SharedDisk(f"/dev/d{n}", 1, can) for n, can in enumerate(reservable)]
    disks.append(SharedDisk("/dev/used", 1, True, "holds xfs"))
    added = choices.pick_fencing(parse_settings(text), disks, ())
    assert list(added.get("fence", ())) == expected and "used" not in str(added)
    assert not choices.pick_fencing(parse_settings(files.with_settings(text, added)), disks, ())


def test_a_virtual_host_gets_no_watchdog():
    def pick(text, *reservable):
        disks = [SharedDisk(f"/dev/d{n}", 1, can) for n, can in enumerate(reservable)]
        return [*choices.pick_fencing(parse_settings(KERNEL + text), disks, ["b"]).get("fence", ())]

    with pytest.raises(SetupError, match=r"cannot fence b, .* reservations, .*--fence-agent"):
        pick("", True, False)
    assert pick("", True, True) == ["reservations", "reserve_all_members"]
    assert pick(AGENT) == pick(AGENT + SITES) == pick("[fence]\norder = ['reboot']") == []
    given = parse_settings(KERNEL + "[timing]\nwatchdog_ms = 10000\n[fence]\nwatchdog = '/w'")
    choices.check_virtual_hosts(given, [])
    with pytest.raises(SetupError, match="cannot fence b"):
        choices.check_virtual_hosts(given, ["b"])


def test_a_host_without_the_shared_disks_only_votes():
    shared, own = DiskInfo("/dev/lun", "1", 1), DiskInfo("/dev/root", "2", 1)
    assert choices.hosts_that_only_vote({"a": [shared], "b": [shared], "c": [own]}) == {"c"}
    assert not choices.hosts_that_only_vote({"a": [], "c": [own]})


def test_two_nodes_cannot_share_a_plug():
    text = AGENT + "nodes = { a = { plug = 1 }, b = { plug = '1' } }\n"
    with pytest.raises(SetupError, match="a and b have the same"):
        choices.check_fence_agent(parse_settings(text), ["a", "b"])


@pytest.mark.parametrize(
    "text",
    [
        AGENT + "[fence.agent.nodes.a] # kept\nplug = 1\n[log]\nlevel = 'info'",
        AGENT + "nodes = { a = { plug = 1 } } # kept\n",
        AGENT + "nodes.a.plug = 1\r\n[fence]\nstall_limit_ms = 5\n",
        "fence.agent.command = '/x'\nfence.agent.nodes.a.plug = 1\n",
        "[fence.agent.nodes.a]\nplug = 1\n[log]\n" + AGENT,
    ],
)
def test_fence_options_in_any_layout(text):
    own = {"plug": 'x"\\', "ssl": True}
    added = files.with_settings(text, {"fence": {"agent": {"nodes": {"b.c": own}}}})
    assert tomllib.loads(added)["fence"]["agent"]["nodes"] == {"a": {"plug": 1}, "b.c": own}
    assert not files.changed_keys(text, added) and ("# kept" in added) == ("# kept" in text)
    assert files.flat_toml_values(
        files.without_fence_options(added, "b.c")
    ) == files.flat_toml_values(text)


def test_clusterips_keeps_comments_and_line_ends():
    text = "# mine\r\n10.0.0.1 a # rack 1\r\n10.0.0.2 b"
    (node,) = files.nodes_of("10.0.0.3 c site=x").values()
    assert files.with_node(text, node) == f"{text}\n10.0.0.3 c site=x\n"
    assert files.without_node(text, "a") == "# mine\r\n10.0.0.2 b"
