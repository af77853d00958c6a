"""``nun-db apply --check``: finds the stored values and jobs that are incompatible with a new
version (a release) of an application.

The node checks the values, so they are not transferred. This process checks the jobs, because only
it has loaded the functions of the release.
"""

from typing import Final

from nuntwist import client
from nuntwist.app import App
from nuntwist.cli.admin import check_change, warn_of_rules, warn_of_sizes
from nuntwist.cli.output import CliError, printable, remark, say
from nuntwist.errors import counted
from nuntwist.features.jobs.inspection import find_mismatches

SHOWN_MISMATCHES: Final = 20
"""The maximum number of distinct reasons to print when stored jobs cannot run with the new
functions."""


def check_release(calls: client.Admin, name: str, rules: str, app: App | None) -> None:
    """Print the stored values and jobs that are incompatible with a new version (a release) of the
    application. This changes nothing.

    :param rules: the text of the release's rules, which must be valid.
    :param app: the functions of the release, if it has any.
    :raise CliError: if something does not fit.
    :raise NuntwistError: the client's error, if the node refuses or cannot be reached.
    """
    warn_of_rules(rules)
    check_change(calls, name, rules)
    try:
        values = calls.check_values(name, rules=rules)
    except client.NotFound:
        say(f"There is no database {printable(name)} yet, so there is nothing to check.")
        return
    if values.invalid:
        say(f"The rules would refuse {counted(values.invalid, 'stored value')}, such as:")
        for key, reason in values.examples.items():
            say(printable(f"  {key}: {reason}"))
    warn_of_sizes(values)
    stranded = _report_jobs(calls, name, app)
    if values.invalid or stranded:
        raise CliError(
            f"The application does not fit {counted(values.invalid, 'value')} and"
            f" {counted(stranded, 'job')} of {printable(name)}; nothing was changed."
        )
    exception = ", except for max_bytes" if values.oversized else ""
    say(f"The stored values and jobs of {printable(name)} fit the application{exception}.")


def _report_jobs(calls: client.Admin, name: str, app: App | None) -> int:
    """Print the stored jobs that an application could not run, and return their number."""
    pending = []
    for job in calls.jobs(name, full_args=True):
        if job["repeats"]:
            # Only warn about a repeating job whose function is being removed. The job cannot be
            # discarded while the deployed application still has that function, so failing the check
            # would block the deployment forever.
            if app is None or job["name"] not in app.jobs:
                advice = "after the deployment, remove its job with nun-db jobs discard."
                remark(printable(f"Warning: {job['name']} will not repeat; {advice}"))
        elif job["state"] != "failed":
            pending.append((job["name"], job["args"].encode()))
    mismatches = find_mismatches(app, pending)
    if mismatches:
        say(f"The functions could not run {counted(mismatches.total(), 'stored job')}, such as:")
        for mismatch, count in mismatches.most_common(SHOWN_MISMATCHES):
            say(printable(f"  {counted(count, 'job')} of {mismatch.name}: {mismatch.reason}"))
    return mismatches.total()
