"""Records a sample: ``python -m tests.support.samples COMMIT KIND``."""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import chdir
from pathlib import Path

from tests.support.processes.harness import ROOT
from tests.support.samples.recording import KINDS, Release
from tests.support.samples.sample import DESCRIPTION, RELEASES


def main() -> None:
    """Record the sample that the command line names, unless it exists."""
    parser = argparse.ArgumentParser(description="Record what the code of a commit stores.")
    parser.add_argument("commit")
    parser.add_argument("kind", choices=KINDS)
    arguments = parser.parse_args()
    find_commit = ["git", "rev-parse", "--verify", f"{arguments.commit}^{{commit}}"]
    commit = subprocess.check_output(find_commit, cwd=ROOT, text=True).strip()
    with tempfile.TemporaryDirectory() as scratch, chdir(scratch):
        # The release must use neither the maintainer's files nor a cloud machine's credentials.
        os.environ.update(HOME=scratch, XDG_CONFIG_HOME=scratch, AWS_EC2_METADATA_DISABLED="true")
        release = Release(commit, Path(scratch))
        target = RELEASES / release.version / arguments.kind
        if target.exists():
            sys.exit(f"{target} exists, and a sample is never recorded again.")
        folder = Path(scratch, "sample")
        folder.mkdir()
        description = {"commit": commit} | KINDS[arguments.kind](release, folder)
        text = json.dumps(description, indent=1, ensure_ascii=False)
        (folder / DESCRIPTION).write_text(f"{text}\n", encoding="utf-8")
        shutil.copytree(folder, target)
    print(f"Recorded {target}.")


if __name__ == "__main__":
    main()
