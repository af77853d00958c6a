"""Pages on slow lines.

- ``scene``        runs a page behind a real token bucket; ``page.js`` is the page's code, and
  ``crowd.js`` that of many pages
- ``audience``     hundreds of light pages, each on a slow line of its own
- ``round_trips``  counts the round trips that a page waits for
"""
