"""The tests of this directory run in Chromium, Firefox and WebKit, and share their processes."""

from tests.support.browsers.webdriver import any_browser, start_browser

__all__ = ["any_browser", "start_browser"]
