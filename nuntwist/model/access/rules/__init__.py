"""The rules of a database: what visitors may do, and what its values must look like.

A *visitor* is a client without a permission list, usually a browser. A *key rule* applies to the
keys that match its *template*, such as ``votes/{question}/{user}``. It lists *conditions* for each
action, and may name *node fields*: fields of the value that only the node writes.

- ``definitions``     the parsed rules
- ``templates``       key templates, and the keys that are built from their variables
- ``parser``          parses the text of the rules, which is TOML
- ``lint``            warns of look-ups that match no template
- ``issuers``         checks the issuers, tenants and URLs of OpenID providers
- ``visitor_policy``  evaluates the conditions for one visitor
- ``lookups``         reads the keys and fields that conditions test
- ``expressions``     compiles the expressions of ``require``, and bounds their cost
- ``requirements``    checks ``require`` for the writes of one request
- ``value_checks``    checks the size and the schema of a value, and adds the node fields
- ``schemas``         compiles JSON Schemas, and bounds their validation time
- ``schema_keywords`` finds the parts of a schema that would have no effect
- ``field_paths``     sets and removes node fields by their dotted paths
- ``rate_limits``     the token buckets for ``rate``, ``upload``, ``growth`` and ``anonymous``
"""
