"""Linked databases under faults: a model of the rules, and a simulation of real sites.

- ``model`` has the rules alone, without storage, network or clients, and ``model_run`` tries them
  on random histories. A rule of :mod:`nuntwist.links` changes only together with the model.
- ``model_sync`` adds the order of a sync, and how it resumes.
- ``run`` is one run of real sites. ``site`` has the nodes of a site, ``faults`` what happens to
  them, ``pages`` their clients, and ``observer`` records and checks each step.
- ``rights`` and ``bad_line`` end some runs: with looked-up keys, and a line that keeps breaking.
- ``writes`` judges both by what clients have written and what they read.
"""
