// Runs a real OpenID provider on loopback, and signs "ann" in by the authorization code flow.
// It prints the issuer and her ID token as one line of JSON, and serves until it is killed.
import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import Provider from "oidc-provider";

const server = createServer().listen(0, "127.0.0.1");
await once(server, "listening");
const issuer = `http://127.0.0.1:${server.address().port}`;
const client = { client_id: "qa", client_secret: "secret" };
const redirect_uri = "https://page.example/";
const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
const provider = new Provider(issuer, {
  clients: [
    { ...client, redirect_uris: [redirect_uri], token_endpoint_auth_method: "client_secret_post" },
  ],
  jwks: { keys: [privateKey.export({ format: "jwk" })] },
  claims: { openid: ["sub", "groups"] },
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, groups: ["staff"] }) }),
});
server.on("request", provider.callback());

const cookies = new Map();

/** Sends a request as a browser would, and returns the URL that it is redirected to. */
async function visit(url, form) {
  const response = await fetch(new URL(url, issuer), {
    redirect: "manual",
    headers: { cookie: [...cookies.values()].join("; ") },
    ...(form && { method: "POST", body: new URLSearchParams(form) }),
  });
  for (const cookie of response.headers.getSetCookie()) {
    cookies.set(cookie.split("=")[0], cookie.split(";")[0]);
  }
  return response.headers.get("location");
}

const query = { client_id: "qa", response_type: "code", scope: "openid", redirect_uri };
let url = await visit(`/auth?${new URLSearchParams(query)}`);
url = await visit(await visit(url, { prompt: "login", login: "ann", password: "any" }));
url = await visit(await visit(url, { prompt: "consent" }));
const code = new URL(url).searchParams.get("code");
const grant = { grant_type: "authorization_code", code, redirect_uri };
const body = new URLSearchParams({ ...client, ...grant });
const tokens = await (await fetch(`${issuer}/token`, { method: "POST", body })).json();
console.log(JSON.stringify({ issuer, token: tokens.id_token }));
