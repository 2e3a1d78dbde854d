// Loads the installed packages of a program that starts often. Compiling the library is a large part of each
// start, so the processes share V8's code cache. Node.js has `NODE_COMPILE_CACHE` for that only from version 22.
import { existsSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { createRequire, Module } from 'node:module'
import { dirname } from 'node:path'
import { Script } from 'node:vm'

/** `require` in the program's directory. `import` would parse each CommonJS file twice. */
export const loadPackage = createRequire(import.meta.url)

const uncached = new Map<URL, Script>()

loadPackage.extensions['.cjs'] = (module, filename) => {
  const file = new URL(`./${filename.replace(/\W/g, '-').slice(-200)}.cache`, import.meta.url)
  const cachedData = existsSync(file) ? readFileSync(file) : undefined
  const script = new Script(Module.wrap(readFileSync(filename, 'utf8')), { filename, cachedData })
  if (cachedData === undefined) uncached.set(file, script)
  script.runInThisContext()(module.exports, createRequire(filename), module, filename, dirname(filename))
}

/** Saves the code for later processes. V8 compiles a function at its first call, so use the library first. */
export function saveCompiledCode(): void {
  for (const [file, script] of uncached) {
    if (existsSync(file)) continue
    const temporary = new URL(`${file}.${process.pid}`)
    writeFileSync(temporary, script.createCachedData())
    renameSync(temporary, file)
  }
  uncached.clear()
}
