// Runs the project's Vite for `nun-db dev`, and adds a proxy for the paths that the node handles, so
// that pages have one origin, as in production. Each line of the standard input is a JSON array with
// the current paths of the application's routes.
import { createRequire } from "node:module";
import { resolve } from "node:path";
import process from "node:process";
import { createInterface } from "node:readline";
import { pathToFileURL } from "node:url";

const patternOf = (path) => {
  const source = path.replaceAll(".", "\\.").replace("*", ".*").replace(/\{\w+\}/g, "[^/]+");
  return new RegExp(`^${source}$`);
};

let routes = [];
const input = createInterface({ input: process.stdin });
input.on("line", (line) => {
  routes = JSON.parse(line).map(patternOf);
});
input.on("close", () => process.exit());

/** Return the URL if Vite itself should serve it. */
const bypass = ({ url }) => {
  const [path] = url.split("?");
  return routes.some((route) => route.test(path)) ? undefined : url;
};

const target = process.env.NUN_URL;
const proxy = { "/v1/": { target, ws: true }, "^/": { target, bypass } };
const vite = await import(pathToFileURL(createRequire(resolve("package.json")).resolve("vite")));
const { createServer } = vite.default ?? vite;
const host = process.argv.includes("--lan") ? "0.0.0.0" : undefined;
// Vite serves every file of the project, so deny the data and the back end. This list replaces
// Vite's own, and therefore repeats it.
const secrets = [".env", ".env.*", "*.{crt,pem,key,p12,pfx,cer,der}", ".npmrc", ".yarnrc.yml"];
const deny = [...secrets, "**/.git/**", "**/.nuntwist/**", "*.{env,py,pyc}"];
const server = await createServer({ clearScreen: false, server: { proxy, host, fs: { deny } } });
await server.listen();
server.printUrls();
