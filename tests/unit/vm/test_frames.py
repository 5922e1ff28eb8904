"""Message framing between the lab and a guest: size limits and invalid frames."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.vm.standalone.frames import (
    FRAME_MAX_BYTES,
    FrameError,
    Message,
    Reader,
    from_base64,
    pack,
    to_base64,
)

messages = st.dictionaries(st.text(), st.integers() | st.text() | st.none(), max_size=4)


@given(st.lists(messages, max_size=4), st.integers(1, 64))
def test_a_stream_cut_anywhere_gives_the_same_messages(sent: list[Message], piece: int) -> None:
    stream = b"".join(map(pack, sent))
    reader = Reader()
    got = []
    for start in range(0, len(stream), piece):
        got += list(reader.feed(stream[start : start + piece]))

    assert got == sent


@given(st.binary(max_size=100))
def test_bytes_survive_json(data: bytes) -> None:
    assert from_base64(to_base64(data)) == data


def test_too_long_a_message_is_refused_on_both_sides() -> None:
    with pytest.raises(FrameError, match="too long"):
        pack({"data": "x" * FRAME_MAX_BYTES})
    with pytest.raises(FrameError, match="announced"):
        list(Reader().feed((FRAME_MAX_BYTES + 1).to_bytes(4, "big")))


@pytest.mark.parametrize("body", [b"nonsense", b"[1]", b"\xff\xff"])
def test_an_invalid_body_is_refused(body: bytes) -> None:
    with pytest.raises(FrameError):
        list(Reader().feed(len(body).to_bytes(4, "big") + body))
