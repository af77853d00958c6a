"""Adds the oversight of stored jobs to a core."""

from __future__ import annotations

from collections.abc import Mapping

from nuntwist.interfaces import IApplication
from nuntwist.jobs.oversight import JobOversight
from nuntwist.operations.core import Core


def add_jobs(core: Core, apps: Mapping[bytes, IApplication]) -> JobOversight:
    """Add the part that holds restored jobs, and reports on the others.

    :param apps: the applications, by the name of their database.
    """
    oversight = JobOversight(apps, core.catalogue, core.pipeline)
    core.add_parts(oversight)
    return oversight
