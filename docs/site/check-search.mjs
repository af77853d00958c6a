// Checks that a search of the built manual finds the right page first. It runs the site's own
// search scripts without a browser. The argument is the directory of the site.

import { readFileSync } from "node:fs";
import { join } from "node:path";
import { createContext, runInContext } from "node:vm";

const FIRST_RESULTS = {
  "JavaScript client": "docs/guide/javascript",
  index: "docs/guide/queries",
  "feature flags": "docs/guide/feature-flags",
  cron: "docs/guide/jobs",
  webhook: "docs/guide/webhooks",
  "environment variables": "docs/reference/settings",
  migration: "docs/guide/migrations",
  authentication: "docs/guide/accounts",
  troubleshooting: "docs/troubleshooting",
  twistd: "docs/guide/twistd",
  "replica set": "docs/operations/replication",
};
const SCRIPTS = ["_static/language_data.js", "_static/searchtools.js", "searchindex.js"];

const browser = createContext({
  URLSearchParams,
  location: {},
  document: { getElementById: () => null },
  _ready: () => {},
  SPHINX_HIGHLIGHT_ENABLED: false,
});
runInContext("var window = globalThis", browser);
for (const script of SCRIPTS) {
  runInContext(readFileSync(join(process.argv[2], script), "utf8"), browser);
}
const search = runInContext("Search", browser);

for (const [query, expected] of Object.entries(FIRST_RESULTS)) {
  browser.location.search = `?${new URLSearchParams({ q: query })}`;
  // Sphinx returns the best result last.
  const found = search._performSearch(...search._parseQuery(query)).at(-1)?.[0];
  if (found !== expected) {
    console.error(`A search for "${query}" finds ${found} first, but should find ${expected}.`);
    process.exitCode = 1;
  }
}
