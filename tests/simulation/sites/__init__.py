"""Linked databases under faults: a model of the merge rules, and a simulation of real sites.

:mod:`nuntwist.features.links` defines the terms, such as site, sync, entry and looked-up key.

- ``model`` has only the merge rules, without storage, network or clients. It is the oracle for the
  real rules on the random histories of ``model_run``, so the two change only together.
- ``planted`` has bugs for the real code, each of which a run or a scenario must detect.
- ``run`` is one run of real sites. ``site`` has the nodes of a site, ``faults`` the faults,
  ``pages`` the clients, and ``observer`` records and checks each step.
- ``rights``, ``board`` and ``bad_line`` are optional last phases of a run: rules with looked-up
  keys, rules with counts, and a connection that keeps breaking.
- ``writes`` checks both the model and the real sites by what clients have written and read.
"""
