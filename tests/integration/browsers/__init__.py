"""This folder is a package, so that its browsers exit after its last test.

WebKitGTK shares most of Safari's code, but not Apple's implementation of WebSocket. Under WebDriver
it keeps its storage in memory, so these tests do not restart the browser.
"""
