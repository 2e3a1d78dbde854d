// @ts-check
// ava loads this into each test process, to share compiled code and to record the file's wall and CPU time.
const { appendFileSync } = require('node:fs')
const { enableCompileCache } = require('node:module')
const { join } = require('node:path')
const { fileURLToPath } = require('node:url')
const { childCpuSeconds } = require('./cpu-time.cjs')
const { blocksItself, randomRunMs, randomStallMs } = require('./stall-times.cjs')

// Otherwise each test file would strip the types of the whole library again.
enableCompileCache(join(__dirname, '../../.cache/compiled'))

const { meta } = require('ava').default

const { HEARSAY_TEST_RECORDS: records } = process.env
if (records !== undefined) {
  process.on('exit', () => {
    const { user, system } = process.cpuUsage()
    const cpuSeconds = (user + system) / 1e6 + childCpuSeconds()
    const time = { name: fileURLToPath(meta.file), seconds: process.uptime(), cpuSeconds }
    appendFileSync(records, `${JSON.stringify({ time })}\n`)
  })
}

// Under stalls.mjs, some test processes stall themselves.
if (process.env.HEARSAY_TEST_STALLS !== undefined && blocksItself(process.pid)) {
  const { setTimeout } = globalThis
  const block = () => {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, randomStallMs())
    setTimeout(block, randomRunMs()).unref()
  }
  setTimeout(block, randomRunMs()).unref()
}
