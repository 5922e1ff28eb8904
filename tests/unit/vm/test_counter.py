"""The check of the nested guests' acknowledgements."""

import pytest

from tests.vm.cluster.counter import Line, Recorder, longest_pause_s, violations


def lines(text):
    """`aW3` is host a's acknowledgement of 3. The lines arrive one second apart."""
    return [Line(word[0], word[1], int(word[2:]), n) for n, word in enumerate(text.split())]


@pytest.mark.parametrize(
    ("text", "stored", "found"),
    [
        pytest.param("aS0 aW1 bW2", 2, [], id="migration"),
        pytest.param("aS0 aW1 bS2 bW3", 4, [], id="power cut before an acknowledgement"),
        pytest.param("aW1 aW2 bS1 bW2", 2, ["2 was acknowledged on a and b"], id="lost write"),
        pytest.param("aW1 bW2 aW2", 2, ["2 was acknowledged on a and b"], id="two copies"),
        pytest.param(
            "aW1 aW2", 1, ["2 was acknowledged, but the disk has 1"], id="lost last write"
        ),
        pytest.param(
            "bW7 bX3 bW8", 8, ["the copy on b read 3, which it had not written"], id="stale write"
        ),
        pytest.param("aS0", 0, ["no write was acknowledged"], id="silence"),
    ],
)
def test_violations(text, stored, found):
    assert violations(lines(text), stored) == found


def test_a_pause_counts_if_it_ends_after_the_given_time():
    found = lines("aW1 bS1 bS1 bW2 bW3")
    assert longest_pause_s(found, since_s=1) == 3
    assert longest_pause_s(found, since_s=3) == 1


def test_the_recorder_waits_for_the_end_of_a_line(tmp_path):
    console = tmp_path / "console"
    console.write_bytes(b"booting\r\ncounter web W0000000a\r\ncounter web W0000")
    recorder = Recorder({"a": console})
    recorder.close()
    assert [line.number for line in recorder.lines("web")] == [10]
    with console.open("ab") as file:
        file.write(b"000b\r\n")
    assert [line.number for line in recorder.lines("web")] == [10, 11]
