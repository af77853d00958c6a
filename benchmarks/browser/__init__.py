"""Benchmarks of real pages in Chromium, with the JavaScript client of the measured revision.

- ``gesture``      the time from a click in one page to the callback of another
- ``round_trips``  how many round trips a page waits for its first data
- ``corners``      the client's CPU time in bursts of writes, and with a large value
- ``corners.mjs``  the scenarios of ``corners`` that run in Node.js
- ``application``  the node and the browser that they use
- ``page.js``      the script of the pages
- ``relay``        a bare WebSocket relay, which is the baseline
"""
