// Preloaded through NODE_OPTIONS, this makes the library of this clone load the unoptimised addon instead of a binary in `native/`.
// NAPI_RS_NATIVE_LIBRARY_PATH cannot do that: it would also replace every other napi-rs addon that a test loads.
const Module = require('node:module')
const { dirname, join, resolve } = require('node:path')

const ROOT = join(__dirname, '../..')
const resolveFilename = Module._resolveFilename

Module._resolveFilename = function (request, parent, ...rest) {
  const isAddon =
    request.endsWith('.node') &&
    typeof parent?.filename === 'string' &&
    resolve(dirname(parent.filename), dirname(request)) === join(ROOT, 'native')
  return isAddon
    ? join(ROOT, '.cache/hearsay.dev.node')
    : resolveFilename.call(this, request, parent, ...rest)
}
