"""The `[sites]` section of the settings, which lists the devices at each site."""

import os
import re
from dataclasses import dataclass
from glob import iglob

SITES_MAX = 8
SITE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,31}")
SITE_NAME_DESCRIPTION = "a site name of up to 32 letters, digits, '.', '_' and '-'"


@dataclass(frozen=True, slots=True)
class SiteSettings:
    devices: tuple[tuple[str, tuple[str, ...]], ...] = ()  # pairs of site name and device globs

    def sites_by_device(self) -> dict[str, list[str]]:
        """Map the real path of each existing device to the sites that list it. This call blocks."""
        found: dict[str, list[str]] = {}
        for site, patterns in self.devices:
            for path in {os.path.realpath(name) for one in patterns for name in iglob(one)}:
                found.setdefault(path, []).append(site)
        return found

    def sites_of(self, paths: list[str]) -> list[str]:
        """Return each path's site, or '' unless exactly one site lists it. This call blocks."""
        found = self.sites_by_device()
        sites = (found.get(os.path.realpath(path), []) for path in paths)
        return [listed[0] if len(listed) == 1 else "" for listed in sites]
