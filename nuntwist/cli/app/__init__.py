"""The subcommands for an application: a folder with rules, pages and functions.

In reading order:

- ``init`` copies one of the folders in ``templates/``; ``pack`` builds the npm package for it.
- ``apply`` stores the rules in a node.
- ``functions`` loads the functions, with the variables of ``.env``.
- ``release_check`` is ``apply --check``: it compares the stored values and jobs with the folder.
- ``types`` writes ``schema.d.ts``; ``typescript`` translates JSON Schema for it, and
  ``signatures`` describes the arguments and results of functions as JSON Schemas.
- ``jobs`` lists, retries and discards stored jobs.
- ``dev`` repeats ``apply`` and ``types`` whenever a file changes; ``processes`` runs its node, the
  accounts server and Vite.
- ``options`` has the shared parameters, and ``folder`` reads the rules.
- ``entrypoint`` prepares a container.
"""
