// @ts-check
// ava loads over 300 files of two packages into each test process. A bundle of each loads faster.
const { createRequire } = require('node:module')
const { join } = require('node:path')

const { resolve } = createRequire(require.resolve('ava'))

/** The entry file of each package, and where `compileTests` writes its bundle. */
exports.AVA_PACKAGES = ['concordance', 'fast-glob'].map((name) => ({
  source: resolve(name),
  bundle: join(__dirname, `../../.cache/tests/${name}.cjs`),
}))
