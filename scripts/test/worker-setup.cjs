// @ts-check
// ava loads this into each test process, before the test file.
const { appendFileSync } = require('node:fs')
const { fileURLToPath } = require('node:url')
const { childCpuSeconds } = require('./cpu-time.cjs')
require('./unoptimised-wasm.cjs')

const { meta } = /** @type {import('ava').TestFn} */ (/** @type {unknown} */ (require('ava')))

const { HEARSAY_TEST_RECORDS: records } = process.env
if (records !== undefined) {
  // Each process would read the maps of all its modules. The summary maps only the frames of failures.
  process.setSourceMapsEnabled(false)
  process.on('exit', () => {
    const { user, system } = process.cpuUsage()
    const cpuSeconds = (user + system) / 1e6 + childCpuSeconds()
    const time = { name: fileURLToPath(meta.file), seconds: process.uptime(), cpuSeconds }
    appendFileSync(records, `${JSON.stringify({ time })}\n`)
  })
}
