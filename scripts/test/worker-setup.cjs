// @ts-check
// ava loads this into each test process, before the test file.
const { appendFileSync } = require('node:fs')
const { fileURLToPath } = require('node:url')
const { childCpuSeconds } = require('./cpu-time.cjs')
require('./unoptimised-wasm.cjs')

const { meta } = /** @type {import('ava').TestFn} */ (/** @type {unknown} */ (require('ava')))

/** The files that compute for seconds, and the system tests, which should run as in production. */
const OPTIMISED = /\/__test__\/(simulation|system|package|coordination\/ring|counters\/ledger)[/.]/
if (OPTIMISED.test(meta.file)) require('node:v8').setFlagsFromString('--opt')

const { HEARSAY_TEST_RECORDS: records } = process.env
if (records !== undefined) {
  process.on('exit', () => {
    const { user, system } = process.cpuUsage()
    const cpuSeconds = (user + system) / 1e6 + childCpuSeconds()
    const time = { name: fileURLToPath(meta.file), seconds: process.uptime(), cpuSeconds }
    appendFileSync(records, `${JSON.stringify({ time })}\n`)
  })
}
