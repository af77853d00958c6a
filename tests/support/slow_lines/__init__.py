"""A page behind a real token bucket: ``scene`` runs it, and ``page.js`` is its code."""
