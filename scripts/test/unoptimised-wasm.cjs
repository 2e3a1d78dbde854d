// @ts-check
// The first `fetch` makes V8 optimise its HTTP parser, which is WebAssembly. In a short process, that takes more CPU time than anything else.
// The flag is set as late as possible, because Node.js cannot use the code cache of its own modules once a flag has changed.
const wasm = Reflect.get(globalThis, 'WebAssembly')
const { compile } = wasm

/** @type {(bytes: Uint8Array) => Promise<unknown>} */
wasm.compile = (bytes) => {
  require('node:v8').setFlagsFromString('--liftoff-only')
  return compile(bytes)
}
