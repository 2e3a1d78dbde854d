// @ts-check
// Measures the CPU time of child processes. Only Linux reports it, and only for those that have exited.
const { AsyncLocalStorage } = require('node:async_hooks')
const { subscribe } = require('node:diagnostics_channel')
const { readFileSync } = require('node:fs')

/** @returns {number} the CPU seconds of all children and their descendants; 0 outside Linux */
function childCpuSeconds() {
  if (process.platform !== 'linux') return 0
  // The fields cutime and cstime, in hundredths of a second.
  const fields = readFileSync('/proc/self/stat', 'utf8')
    .replace(/^.*\) /, '')
    .split(' ')
  return (Number(fields[13]) + Number(fields[14])) / 100
}

/**
 * Returns a function that runs a task, and adds to its result the CPU seconds of the children that it started. Tasks may overlap.
 *
 * @returns {<T>(task: () => Promise<T>) => Promise<T & { cpuSeconds: number }>}
 */
function childCpuMeter() {
  /** @type {AsyncLocalStorage<{ cpuSeconds: number }>} */
  const accounts = new AsyncLocalStorage()
  let counted = childCpuSeconds()
  subscribe('child_process', (message) => {
    const account = accounts.getStore()
    const child = /** @type {{ process: import('node:child_process').ChildProcess }} */ (message).process
    child.once('exit', () => {
      const total = childCpuSeconds()
      if (account !== undefined) account.cpuSeconds += total - counted
      counted = total
    })
  })
  return async (task) => {
    const account = { cpuSeconds: 0 }
    return { ...(await accounts.run(account, task)), ...account }
  }
}

module.exports = { childCpuMeter, childCpuSeconds }
