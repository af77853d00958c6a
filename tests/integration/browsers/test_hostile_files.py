"""An uploaded file never runs on the origin of the application."""

from pathlib import Path

from tests.support.browsers.webdriver import Browser
from tests.support.file_transfers import RULES, origin, upload
from tests.support.processes.fixtures import Start
from tests.support.processes.wire import create_with_rules

SCRIPT = "top.ran.push(location.pathname)"
HTML = f"<!doctype html><script>{SCRIPT}</script>"
SVG = (
    f'<svg xmlns="http://www.w3.org/2000/svg" width="7" height="7"><script>{SCRIPT}</script></svg>'
)
PAGE = """<!doctype html><body><script>
window.ran = [];
// A frame whose content becomes a download fires no event.
window.load = (tag, src, patience = 20000) => new Promise((resolve) => {
  const element = document.createElement(tag);
  element.onload = element.onerror = (event) => resolve(event.type);
  if (tag === "iframe") element.sandbox = "allow-scripts allow-same-origin";
  element.src = src;
  document.body.append(element);
  setTimeout(resolve, patience);
});
</script>"""


def test_uploads_do_not_run(any_browser: Browser, start: Start, tmp_path: Path) -> None:
    public = tmp_path / "public"
    public.mkdir()
    for name, text in {"index.html": PAGE, "own.html": HTML, "own.svg": SVG}.items():
        (public / name).write_text(text)
    node = start(variables={"NUN_PUBLIC_DIR": str(public)})
    create_with_rules(node, "d", RULES)
    svg = upload(node, "f/svg", SVG.encode(), type="image/svg+xml", name="a.svg")
    script = upload(node, "f/js", SCRIPT.encode(), type="text/javascript", name="a.js")
    documents = [
        upload(node, f"f/{number}", HTML.encode(), type=declared, name="a.html")
        for number, declared in enumerate(["text/html", "text/plain", "image/png"])
    ]
    tab = any_browser.open(origin(node))
    assert tab.evaluate("load('img', args[0])", svg) == "load"
    assert tab.evaluate("load('script', args[0])", script) == "error"
    tab.evaluate("Promise.all(args.map((url) => load('iframe', url, 1000)))", svg, *documents)
    # The same content does run from the public directory.
    tab.run("await load('iframe', '/own.html'); await load('iframe', '/own.svg');")
    assert tab.evaluate("ran") == ["/own.html", "/own.svg"]
