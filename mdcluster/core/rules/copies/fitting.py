"""Whether a disk's block size lets every node attach it to an array.

Only older kernels raise the block size of a running array. Newer ones refuse the member, and NBD
clients have negotiated the size.
"""

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cures import Hint, mdcadm, start_arguments, stop_arguments
from mdcluster.core.model.reasons import Code, Refusal


def block_size_refusal(
    state: ArrayState, path: str, disk_bytes: int, array_bytes: int, *, force: bool, md_raises: bool
) -> Refusal | None:
    if disk_bytes <= array_bytes:
        return None
    cause = f"{path} has blocks of {disk_bytes} bytes, but the array has {array_bytes}"
    bounds = (state.size_sectors, *(member.data_offset_sectors for member in state.members))
    if any(sectors * 512 % disk_bytes for sectors in bounds):
        cause += ", and its data is not aligned to larger ones"
        return Refusal(Code.INVALID, cause, "choose another disk")
    cause += ": its file systems and partition tables may become unreadable"
    condition = "if they support the larger block size, which the array then keeps"
    acceptance = f"--accept-risk={state.name}"
    if md_raises or not state.running:
        hint = f"use --force {acceptance} {condition}"
        return None if force else Refusal(Code.NEEDS_ACCEPTANCE, cause, hint)
    cure = mdcadm(*stop_arguments(state.name), risky=True)
    cure = cure.then(state.name, "--add", "--force", acceptance, path)
    cure = cure.then(*start_arguments(state.name, exclusive=state.exclusive))
    way = Hint(f"a running array cannot take it; {condition}, run ", cure)
    return Refusal(Code.CONFLICT, cause, way)
