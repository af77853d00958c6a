"""``nun-db domain``: the files that put an application on a domain; see docs/operations/domain.md.

``command`` copies ``templates/``, and fills in the domain and the database. Each template must also
work unmodified, because some are used directly: the operator of a node without an application
installs the units in ``templates/systemd``. So the placeholders are comments, which begin with
``# nun-db domain:``.

The units and scripts start ``nun-db`` through ``launch``.
"""
