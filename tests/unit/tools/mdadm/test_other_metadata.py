"""`--examine` of metadata that only mdadm reads, the forms of `mdadm.conf`, and `--export`."""

import subprocess

import pytest

from mdcluster.host import mdadmconf
from mdcluster.tools import mdcadm
from mdcluster.tools.render import detail
from tests import foreign_images, plain_images
from tests.real_mdadm import MDADM, assert_same_output, needs_mdadm
from tests.unit.control import samples


@pytest.fixture
def disks(tmp_path, monkeypatch):
    monkeypatch.setenv("MDCADM_MDADM", MDADM or "")
    array = plain_images.plain_array(tmp_path)
    return [
        foreign_images.md_090(tmp_path / "v090"),
        array.paths[0],
        foreign_images.md_10(tmp_path / "v10", array.superblocks[0]),
        foreign_images.ddf(tmp_path / "ddf"),
        foreign_images.image(tmp_path / "empty"),
    ]


@needs_mdadm
@pytest.mark.parametrize("options", ["-E", "-EY", "-Eb", "-Ebv", "-E -e0.90"])
def test_other_metadata_is_printed_as_by_mdadm(disks, options, capsys):
    assert "90909090" in assert_same_output(capsys, *options.split(), *disks)


@needs_mdadm
def test_scan_by_a_directory_of_config_files(disks, tmp_path, capsys):
    folder = tmp_path / "conf.d"
    folder.mkdir()
    (folder / "a.conf").write_text(f"DEVICE {disks[0]} {disks[1]}")
    (folder / "b.conf").write_text(f"DEVICE {disks[3]}\n")
    for ignored in (".c.conf", "c.conf.bak"):
        (folder / ignored).write_text(f"DEVICE {disks[2]}\n")
    out = assert_same_output(capsys, "-Es", "-c", str(folder))
    assert out.count("ARRAY") == 3 and "metadata=ddf" in out


def test_without_mdadm_nothing_is_left_out_silently(disks, monkeypatch, capsys):
    monkeypatch.setenv("MDCADM_MDADM", "/none/mdadm")
    assert mdcadm.main(["-Es", *disks]) == 0
    out, err = capsys.readouterr()
    assert (out.count("ARRAY"), err.count("install mdadm")) == (1, 3)
    assert mdcadm.main(["-E", disks[0]]) == 1


def test_the_default_file_has_a_directory_and_may_be_utf16(tmp_path, monkeypatch):
    file = tmp_path / "mdadm.conf"
    monkeypatch.setattr(mdadmconf, "FILES", (str(file),))
    (tmp_path / "mdadm.conf.d").mkdir()
    (tmp_path / "mdadm.conf.d/b.conf").write_text("ARRAY b\n")
    assert [line.device for line in mdadmconf.read_arrays(None)] == ["b"]
    file.write_text("ARRAY a\r\n", encoding="utf-16")
    assert [line.device for line in mdadmconf.read_arrays(None)] == ["a", "b"]
    file.write_text("ARRAY a\r\n", encoding="utf-16-le")
    with pytest.raises(mdadmconf.ConfError, match="UTF-16"):
        mdadmconf.read_arrays(None)


@needs_mdadm
@pytest.mark.parametrize(
    "name", ["h:a$(touch M)", "my disk (1).img", "a'b\"`touch M`;~", "données"]
)
def test_exported_values_stay_text(name, tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("MDCADM_MDADM", MDADM)
    array = plain_images.plain_array(tmp_path, name=name)
    members = (samples.DETAIL.members[0]._replace(path=f"/srv/{name}"),)
    texts = [detail.export_text(samples.DETAIL._replace(name=name, set_name=name, members=members))]
    for path in (
        array.paths[0],
        foreign_images.md_10(tmp_path / "v10", array.superblocks[0], name),
    ):
        assert mdcadm.main(["-EY", path]) == 0
        texts.append(capsys.readouterr().out)
    for text in texts:
        script = ["sh", "-ec", 'eval "$1"; printf %s "$MD_NAME"', "sh", text]
        assert subprocess.check_output(script, cwd=tmp_path, text=True) == name
        assert ("'" in text) == (name != "données")
    assert not (tmp_path / "M").exists()
