import { connect } from "nuntwist";
import type { Schema } from "../schema";

// In development the page comes from Vite, on another port. The built page comes from the node.
const url = import.meta.env.DEV ? (import.meta.env.NUN_URL ?? "http://127.0.0.1:3013") : location.origin;

// The page has no token. rules.toml says what its visitors may do.
export const db = connect<Schema>({ url, database: "app" });
