"""Adds the oversight of stored jobs to a core."""

from collections.abc import Mapping

from nuntwist.core.core import Core
from nuntwist.features.jobs.oversight import JobOversight
from nuntwist.interfaces import IApplication


def add_jobs(core: Core, apps: Mapping[bytes, IApplication]) -> JobOversight:
    """Add the part that holds restored jobs, and reports on the others.

    :param apps: the applications, by the name of their database.
    """
    oversight = JobOversight(apps, core.catalogue, core.pipeline)
    core.add_parts(oversight)
    return oversight
