import react from "@vitejs/plugin-react";
import { defineConfig } from "vite";

// `nun-db dev` starts Vite, and makes it forward /v1/, /accounts/ and the routes to the node.
export default defineConfig({
  plugins: [react()],
  base: "./",
  publicDir: "static",
  server: {
    watch: { ignored: ["**/.nuntwist/**"] },
  },
  build: {
    // The node serves this directory of an application.
    outDir: "public",
    // Build one script and one style sheet with fixed names, which static/worker.js lists.
    rolldownOptions: {
      output: { codeSplitting: false, entryFileNames: "app.js", assetFileNames: "app[extname]" },
    },
    chunkSizeWarningLimit: 1000,
  },
});
