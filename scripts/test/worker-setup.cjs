// @ts-check
// ava loads this into each test process, before the test file.
const { appendFileSync, readFileSync } = require('node:fs')
const { fileURLToPath } = require('node:url')

const { meta } = /** @type {import('ava').TestFn} */ (/** @type {unknown} */ (require('ava')))
const name = fileURLToPath(meta.file)
  .replaceAll('\\', '/')
  .replace(/^.*\/(__test__\/.*)\.[jt]s$/, '$1.ts')

// With this variable, Node.js parses all certificates when it starts, which more than doubles the cost of a child process.
// Only the package tests download anything.
if (!name.startsWith('__test__/package/')) delete process.env.NODE_EXTRA_CA_CERTS

/** @returns {number} the CPU seconds of this process, and on Linux also of the children that have exited */
function cpuSeconds() {
  const { user, system } = process.cpuUsage()
  const own = (user + system) / 1e6
  if (process.platform !== 'linux') return own
  // The fields cutime and cstime, in hundredths of a second.
  const children = readFileSync('/proc/self/stat', 'utf8')
    .replace(/^.*\) /, '')
    .split(' ')
    .slice(13, 15)
  return children.reduce((total, ticks) => total + Number(ticks) / 100, own)
}

const { HEARSAY_TEST_TIMES: times } = process.env
if (times !== undefined) {
  process.on('exit', () =>
    appendFileSync(
      times,
      `${JSON.stringify({ name, seconds: process.uptime(), cpuSeconds: cpuSeconds() })}\n`,
    ),
  )
}
