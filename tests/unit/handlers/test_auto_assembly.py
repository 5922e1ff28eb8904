"""`--release` is refused while mdadm on another host could assemble the plain array."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock
from uuid import UUID

import pytest

from mdcluster.control.verbs import ReleaseArgs, Verb
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.errors import RequestError
from mdcluster.handlers.auto_assembly import AutoAssembly
from mdcluster.host import mdadmconf
from mdcluster.metadata.superblock import md_uuid
from tests.support.remote_calls import LinkedCalls
from tests.unit.requests import kit

STATE = kit.mirror()
OURS, OTHER = md_uuid(UUID(STATE.uuid)), md_uuid(UUID(int=7))
NODES = [one.node for one in kit.INCARNATIONS]


@pytest.fixture
def conf(tmp_path, monkeypatch):
    monkeypatch.setattr(mdadmconf, "FILES", (str(tmp_path / "mdadm.conf"),))
    return tmp_path / "mdadm.conf"


@pytest.mark.parametrize(
    ("text", "assembles"),
    [
        ("", True),
        (f"ARRAY <ignore> metadata=1.2 UUID={OURS}", False),
        (f"ARRAY <ignore> UUID={STATE.uuid.upper()}\nARRAY /dev/md0 UUID={OTHER}", False),
        (f"ARRAY <ignore> UUID={OTHER}", True),
        (f"ARRAY <ignore> UUID={OURS} name=old", True),
        (f"ARRAY <ignore> UUID={OURS}\nARRAY /dev/md/data UUID={OURS}", True),
        ("AUTO -all", False),
        ("AUTO +imsm -1.x +all\nARRAY /dev/md0 devices=/dev/zero", False),
        ("AUTO +1.x -all", True),
        ("AUTO homehost -all", True),
        ("AUTO +all\nAUTO -all", True),
        ("AUTO -all\nARRAY /dev/md0 name=data", True),
        ("AUTO -all\nARRAY /dev/md0 devices=/dev/nul[l]", True),
    ],
)
def test_what_mdadm_would_assemble(conf, text, assembles):
    conf.write_text(text)
    assert mdadmconf.may_assemble(UUID(STATE.uuid), "host:data", ["/dev/null"]) is assembles


async def refusal(up=NODES[1:], listed=()):
    view, peers = replace(kit.view(STATE), up=frozenset(up)), {}
    nodes = [AutoAssembly(LinkedCalls(x, peers), lambda: view, lambda: listed, dict) for x in NODES]
    return await nodes[0].release_refusal(STATE)


async def test_the_refusal_names_the_other_hosts_and_a_line_that_cures_it(conf):
    refused = await refusal()
    assert "could then assemble it on n1, n2 too" in refused.cause
    conf.write_text(refused.hint.split("'")[1])
    assert await refusal() is None


async def test_every_listed_node_must_answer(conf):
    conf.write_text("AUTO -all")
    assert "n2 cannot confirm" in (await refusal(up=NODES[1:2])).cause
    assert "viewer cannot confirm" in (await refusal(listed=["viewer"])).cause
    conf.write_bytes(bytes(100))
    assert "contains NUL bytes" in (await refusal()).cause


async def release(identity, state=STATE):
    scans = {"/a": replace(kit.device_scan("/a"), identity=identity)}
    devices = SimpleNamespace(
        present=AsyncMock(return_value={}), look=AsyncMock(return_value=scans)
    )
    builder = kit.request_builder(devices, lambda: kit.view(state), Refusal(Code.CONFLICT, "no"))
    return await builder.build_changes(Verb.RELEASE, ReleaseArgs("p", "data", force=True))


async def test_force_is_no_override_but_image_files_and_a_begun_release_need_no_check():
    with pytest.raises(RequestError, match="no"):
        await release((0, 2048))
    assert await release((1, 2048)) and await release((0, 2048), replace(STATE, released=True))
