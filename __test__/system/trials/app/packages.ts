// Loads the installed packages of a program that starts often. Compiling the library is a large part of each
// start, so the processes share a compile cache.
import { createRequire, enableCompileCache } from 'node:module'
import { fileURLToPath } from 'node:url'

enableCompileCache(fileURLToPath(new URL('compiled', import.meta.url)))

/** `require` in the program's directory. `import` would parse each CommonJS file twice. */
export const loadPackage = createRequire(import.meta.url)

/** Saves the cache at once, because these processes are often killed. */
export { flushCompileCache as saveCompiledCode } from 'node:module'
