"""Assignment of sites and write-mostly flags to new and re-added members. It does no I/O."""

from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import AddMember, CreateArray, NewMember, ReAddMember
from mdcluster.core.rules.site_placement import placement_problem
from mdcluster.errors import RequestError
from mdcluster.requests.change_request import ChangeRequest


@dataclass(frozen=True, slots=True)
class MemberOptions:
    """Sites and flags by device path. `readwrite` members lose write-mostly when re-added."""

    sites: Mapping[str, str]
    write_mostly: Container[str] = ()
    readwrite: Container[str] = ()

    def apply_to(self, member: NewMember) -> NewMember:
        site = self.sites.get(member.path, "")
        return replace(member, site=site, write_mostly=member.path in self.write_mostly)


def new_member_paths(requests: Sequence[ChangeRequest]) -> Iterator[str]:
    for change in (request.change for request in requests):
        if isinstance(change, CreateArray):
            yield from (member.path for member in change.members)
        elif isinstance(change, AddMember):
            yield change.member.path


def with_placement(
    request: ChangeRequest, options: MemberOptions, arrays: Sequence[ArrayState], *, force: bool
) -> ChangeRequest:
    """Add sites and write-mostly flags to the change. `force` (`--force`) skips the check that the
    copies are spread over sites. `request.force` would not do, because `--run` also sets it."""
    change = request.change
    if isinstance(change, CreateArray):
        change = replace(change, members=tuple(map(options.apply_to, change.members)))
        if not force and (problem := placement_problem(change)):
            raise RequestError(problem.prefixed(f"cannot create {change.name}"))
        level, flagged = change.level, any(member.write_mostly for member in change.members)
    elif isinstance(change, AddMember | ReAddMember):
        level = next(state.level for state in arrays if state.uuid == change.array)
        if isinstance(change, AddMember):
            change = replace(change, member=options.apply_to(change.member))
            flagged = change.member.write_mostly
        else:
            flagged = change.path in options.write_mostly
            if flagged or change.path in options.readwrite:
                change = replace(change, write_mostly=flagged)
    else:
        return request
    if flagged and level != 1:
        raise RequestError(f"--write-mostly needs a raid1; md ignores it in a raid{level}")
    return replace(request, change=change)
