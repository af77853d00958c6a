import react from "@vitejs/plugin-react";
import { defineConfig } from "vite";

// `nun-db dev` starts Vite, and makes it forward /v1/, /accounts/ and the routes to the node.
export default defineConfig({
  plugins: [react()],
  // `npm run build` replaces public/, which the node serves. Put images and the like in static/.
  publicDir: "static",
  build: { outDir: "public" },
  server: {
    watch: { ignored: ["**/.nuntwist/**", "**/.venv/**"] },
  },
});
