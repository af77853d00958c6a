import react from "@vitejs/plugin-react";
import { defineConfig } from "vite";

export default defineConfig({
  plugins: [react()],
  // `nun-db dev` starts Vite, and passes the address of its node in this variable.
  envPrefix: "NUN_URL",
  // The node serves the directory `public` of an application, so the build goes there.
  publicDir: false,
  build: { outDir: "public" },
});
