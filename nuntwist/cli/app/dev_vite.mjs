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

/** Let the network read only the front end. Vite adds the files that the front end imports, and
 * the project's own `server.fs.allow`. */
const frontEndOnly = {
  name: "nuntwist-front-end-only",
  config({ root = ".", build }) {
    const entries = (build?.rolldownOptions ?? build?.rollupOptions)?.input ?? [];
    const pages = ["index.html", ...(typeof entries === "string" ? [entries] : Object.values(entries))];
    const projects = [".", searchForWorkspaceRoot(resolve(root))];
    const packages = projects.map((folder) => resolve(folder, "node_modules"));
    return { server: { fs: { allow: [...pages, "src", ...packages] } } };
  },
  configureServer({ middlewares }) {
    // This route of Vite opens any file in the developer's editor.
    middlewares.use("/__open-in-editor", (request, response, next) => {
      if (request.socket.remoteAddress === "127.0.0.1") next();
      else response.writeHead(403).end();
    });
  },
};

const target = process.env.NUN_URL;
const proxy = { "/v1/": { target, ws: true }, "^/": { target, bypass } };
const vite = await import(pathToFileURL(createRequire(resolve("package.json")).resolve("vite")));
const { createServer, searchForWorkspaceRoot } = vite.default ?? vite;
const isLan = process.argv.includes("--lan");
// Deny the data and the back end, whatever is allowed. This list replaces Vite's own, and therefore
// repeats it.
const secrets = [".env", ".env.*", "*.{crt,pem,key,p12,pfx,cer,der}", ".npmrc", ".yarnrc.yml"];
const backups = ["*.{nun,incomplete}", "accounts.zip", "**/nun-backup-files/**"];
const deny = [...secrets, ...backups, "**/.git/**", "**/.nuntwist/**", "*.{env,py,pyc}"];
const server = await createServer({
  clearScreen: false,
  plugins: isLan ? [frontEndOnly] : [],
  server: { proxy, host: isLan ? "0.0.0.0" : undefined, fs: { deny } },
});
await server.listen();
server.printUrls();
