"""The file of a key in the console's editor, in Chromium."""

from io import BytesIO
from pathlib import Path

from PIL import Image

from nuntwist.client import Admin, connect
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.console import Console, check_accessible
from tests.support.browsers.console import console as console  # a fixture
from tests.support.browsers.console import node as node  # a fixture
from tests.support.processes.harness import PASSWORD, USER


def test_the_editor_previews_only_safe_images_and_downloads_any_file(console: Console) -> None:
    url = console.url.removesuffix("/console")
    console.node.create("album")
    rules = '[keys.photo]\nread = "anyone"\nfile = { max_bytes = "1MiB" }'
    Admin(url, USER, PASSWORD).set_rules("album", rules)
    photo = BytesIO()
    Image.radial_gradient("L").save(photo, "PNG")
    drawing = b'<svg xmlns="http://www.w3.org/2000/svg"/>'
    with connect(url, "album", token="tok") as db:
        db.upload("photo", photo, name="sun.png", value={"caption": "Sunrise"})
        page = console.open("data?db=album&key=photo")
        preview = page.get_by_alt_text("Preview of the file")
        expect(preview).to_have_js_property("naturalWidth", 256)
        check_accessible(page)

        db.upload("photo", drawing, name="drawing.svg")
        expect(page.get_by_text("image/svg+xml, 41")).to_be_visible()
        expect(preview).to_have_count(0)
        with page.expect_download() as download:
            page.get_by_role("button", name="Download").click()
        assert download.value.suggested_filename == "drawing.svg"
        assert Path(download.value.path()).read_bytes() == drawing

        db.remove("photo")
        expect(page.get_by_role("button", name="Download")).to_be_hidden()
