"""Uploaded files, whose bytes pass through the node but never through its log.

An *object* is the immutable content of one upload, under a random id. A client asks for a *ticket*
(:mod:`nuntwist.app.uploads`), which creates the object's *record*
(:mod:`nuntwist.model.file_records`). It sends the bytes over HTTP, and gets a *receipt* when
they are durable. A write with that receipt gives the key its file
(:mod:`nuntwist.features.files.attachments`).

- ``feature``        adds the parts below to a node
- ``attachments``    the field ``file``, and the moves of files between keys
- ``operations``     purges files, and copies their bytes for backups and restores
- ``signing``        signs tickets, receipts and download URLs
- ``checksum``       the checksum of an uploaded file
- ``stores``         keep the objects in a folder or in S3
- ``transfers``      moves chunks between the reactor and the store
- ``sweep``          deletes the objects that no key has
- ``ownership``      keeps a copy of a deployment from deleting the objects of the original
"""
