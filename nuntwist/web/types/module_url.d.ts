/** The address from which the client was loaded. The page's address is used where a bundler has put
 * the path of the source file in its place (webpack), or nothing (esbuild).
 * @type {string | undefined} */
export declare const moduleUrl: string | undefined;
