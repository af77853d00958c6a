"""Benchmarks of real pages in Chromium, with the JavaScript client of the measured revision.

- ``gesture``      the time from a click in one page to the callback of another
- ``round_trips``  how many round trips a page waits for its first data
- ``application``  the node and the browser that both use
- ``page.js``      the script of the pages
- ``relay``        a bare WebSocket relay, which is the baseline
"""
