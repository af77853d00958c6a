import "react";

declare global {
  interface Window {
    /** With a provider, index.html defines this function. Without one, the users are anonymous. */
    getToken?: () => Promise<string>;
  }
}

declare module "react" {
  interface CSSProperties {
    "--hue"?: number;
  }
}
