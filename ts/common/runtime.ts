/** Whether this is Node.js itself. Bun and Deno imitate its API, but not libuv. */
export const IS_NODE: boolean = !('bun' in process.versions) && !('deno' in process.versions)
