"""The checks of the storms, and the kernel walks' rule for fences, without guests."""

import io
import time
from types import SimpleNamespace

import pytest

from tests.blocks import BLOCK_BYTES, encode_block
from tests.vm.lab.fencing import FenceRequest
from tests.walk.guests.fences import GRACE_S, FenceWatch
from tests.walk.report import Report, Violation
from tests.walk.storms import load
from tests.walk.storms.checks import check_image


@pytest.fixture
def device():
    return SimpleNamespace(requests=[])


@pytest.fixture
def watch(device):
    return FenceWatch(device, Report(io.StringIO()))


def test_the_stop_of_one_host_does_not_excuse_the_fence_of_another(device, watch):
    watch.on_stopped("node2")
    device.requests += [FenceRequest("node1", "off", "node2"), FenceRequest("node1", "status", "x")]
    watch.check()
    device.requests.append(FenceRequest("node1", "off", "node3"))
    with pytest.raises(Violation, match="node1 fences node3"):
        watch.check()


@pytest.mark.parametrize("offset_s", [-1, GRACE_S + 1])
def test_a_fence_before_a_stop_or_long_after_it_is_needless(device, watch, offset_s):
    stopped_s = time.monotonic()
    watch.on_stopped("node2")
    watch.on_returned("node2")
    device.requests.append(FenceRequest("node1", "off", "node2", time.monotonic() + GRACE_S / 2))
    watch.check()
    at_s = offset_s + (stopped_s if offset_s < 0 else time.monotonic())
    device.requests.append(FenceRequest("node1", "off", "node2", at_s))
    with pytest.raises(Violation):
        watch.check()


@pytest.mark.parametrize("lost", [41, load.PLACES + 1, load.PLACES + 40])
def test_one_lost_write_is_found(tmp_path, lost):
    image, newest = tmp_path / "d1-r0", [0, load.PLACES + 40]

    def write_all_but(left_out):
        data = bytearray(load.USED_BYTES)
        for version in (one for one in range(1, newest[1] + 1) if one != left_out):
            at = (number := load.block_of(1, version).number) * BLOCK_BYTES
            data[at : at + BLOCK_BYTES] = encode_block(1, number, version)
        image.write_bytes(bytes(BLOCK_BYTES) + data)

    write_all_but(None)
    check_image(image, BLOCK_BYTES, newest)
    write_all_but(lost)
    with pytest.raises(Violation, match=f"after {lost} had been acknowledged"):
        check_image(image, BLOCK_BYTES, newest)
