"""The result of a command in a guest."""

from dataclasses import dataclass

OUTPUT_SHOWN_MAX = 4000
"""An error message shows at most this many characters from the end of stdout and of stderr."""


@dataclass(frozen=True, slots=True)
class Result:
    """A command's exit code, output and duration. `rc` is None if the command timed out."""

    command: str
    rc: int | None
    out: str
    err: str
    took_s: float
    kernel_stack: str = ""
    """Where in the kernel the command hung, if not even SIGKILL ended it."""

    @property
    def ok(self) -> bool:
        return self.rc == 0

    @property
    def lines(self) -> list[str]:
        return self.out.splitlines()

    def describe(self) -> str:
        end = f"exit code {self.rc}" if self.rc is not None else "killed, its time was over"
        parts = [f"`{self.command}`: {end} after {self.took_s:.1f} s"]
        if self.kernel_stack:
            parts.append(f"it hangs in the kernel:\n{self.kernel_stack}")
        parts += [
            text[-OUTPUT_SHOWN_MAX:].rstrip() for text in (self.out, self.err) if text.strip()
        ]
        return "\n".join(parts)
