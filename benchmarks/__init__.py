"""The benchmark suite, which compares a node with Redis on the same machine and in the same run.

``python -m benchmarks`` (``make bench``) starts both servers as separate processes, and drives them
alternately with one load generator. It prints the result of each, their ratio and the target.
Machines differ in speed by a factor of three, so only the ratios within one run are meaningful.

A *group* is a selection of benchmarks that ``--only`` can name, and a *row* is one line of the
printed table. A *turn* is one measurement of one server. In a *round*, each server has one turn.
A *run* is a series of rounds on newly started servers. The *depth* is the number of pipelined
commands in a batch.

The report prints the docstring of a group's module above its table. So that docstring gives the
method, and the reasons for a missed target, in a form that is also valid Markdown. If a module has
several tables, ``Section.described_by`` names the functions whose docstrings are printed instead.

The folders are:

- ``harness``: the servers as child processes, the load generators, the targets and the report;
- ``browser``: real pages in Chromium;
- ``single_node``: throughput, memory, durability and snapshots of one node;
- ``cluster``: replication, failover, engines and links;
- ``web_pages``: the load of browsers, such as writes under rules, watches, crowds and attacks.
"""
