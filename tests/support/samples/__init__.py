"""Samples of what earlier releases have stored; see ``tests/recorded/releases/README.md``.

- ``sample`` is the folder of one sample, and has the settings that writer and reader share.
- ``databases`` and ``accounts`` write the data of a sample, and read it back.
- ``dumps`` copies the contents of a server or a folder into files, and back.
- ``recording`` runs the code of a commit, once for each kind of sample.
"""
