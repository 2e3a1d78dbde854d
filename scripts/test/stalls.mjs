// @ts-check
// `node scripts/test/stalls.mjs COMMAND...` runs a test command, and stalls its test processes at random, as a busy machine would. A
// test that then fails needs a short timeout not to fire. Stalls cost no CPU time. Linux only.
import { spawn } from 'node:child_process'
import { randomInt } from 'node:crypto'
import { readdirSync, readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { blocksItself, randomRunMs, randomStallMs } from './stall-times.cjs'

const SEARCH_INTERVAL_MS = 200
const AVA_WORKER = /ava\/lib\/worker\//
const RUST_TEST = /^\S*\/deps\/[\w-]+ /

/** @type {Set<number>} */
const paused = new Set()

/**
 * Returns the result of an operation on a process, or undefined if that process has exited.
 *
 * @template T
 * @param {() => T} operation
 */
function unlessExited(operation) {
  try {
    return operation()
  } catch (error) {
    const { code } = /** @type {NodeJS.ErrnoException} */ (error)
    if (code === 'ENOENT' || code === 'ESRCH') return undefined
    throw error
  }
}

/** @type {(pid: number, file: string) => string} */
const readProc = (pid, file) => unlessExited(() => readFileSync(`/proc/${pid}/${file}`, 'utf8')) ?? ''

/** @type {(pid: number) => number[]} */
function childrenOf(pid) {
  const threads = unlessExited(() => readdirSync(`/proc/${pid}/task`)) ?? []
  return threads.flatMap((thread) => readProc(pid, `task/${thread}/children`).match(/\d+/g) ?? []).map(Number)
}

/** @type {(pid: number, command: RegExp) => boolean} */
const runs = (pid, command) => command.test(readProc(pid, 'cmdline').replaceAll('\0', ' '))

/**
 * A process and its descendants. Those on a terminal are omitted, because `script` stops for good when its child is paused.
 *
 * @type {(pid: number) => number[]}
 */
const treeOf = (pid) => (runs(pid, /^script /) ? [] : [pid, ...childrenOf(pid).flatMap(treeOf)])

/** @type {(pid: number) => boolean} */
const isTestProcess = (pid) => runs(pid, AVA_WORKER) || runs(pid, RUST_TEST)

/** @type {(pid: number) => number[]} */
const testProcessesIn = (pid) => (isTestProcess(pid) ? [pid] : childrenOf(pid).flatMap(testProcessesIn))

/** @type {(pid: number) => boolean} */
const isStopped = (pid) => /^State:\s+T/m.test(readProc(pid, 'status'))

/** @type {(pid: number) => void} */
function resume(pid) {
  unlessExited(() => process.kill(pid, 'SIGCONT'))
  paused.delete(pid)
}

/**
 * Pauses a test process with all its descendants, or only one of these processes.
 *
 * @param {number} testProcess
 */
async function pauseOnce(testProcess) {
  // A process that a test has stopped must stay stopped.
  const running = treeOf(testProcess).filter((pid) => !isStopped(pid))
  const one = randomInt(Math.max(1, running.length))
  const chosen = randomInt(2) === 0 ? running : running.slice(one, one + 1)
  for (const pid of chosen) {
    paused.add(pid)
    unlessExited(() => process.kill(pid, 'SIGSTOP'))
  }
  await sleep(randomStallMs())
  for (const pid of chosen) resume(pid)
}

/** @type {(testProcess: number) => Promise<void>} */
async function pauseUntilExit(testProcess) {
  await sleep(randomRunMs())
  while (isTestProcess(testProcess)) {
    await pauseOnce(testProcess)
    await sleep(randomRunMs())
  }
}

const [program, ...args] = process.argv.slice(2)
if (program === undefined || process.platform !== 'linux') {
  process.stderr.write('usage, on Linux: node scripts/test/stalls.mjs COMMAND [ARGUMENT]...\n')
  process.exit(2)
}

const command = spawn(program, args, { stdio: 'inherit', env: { ...process.env, HEARSAY_TEST_STALLS: '1' } })
command.on('exit', (code) => process.exit(code ?? 1))
for (const signal of /** @type {const} */ (['SIGINT', 'SIGTERM']))
  process.on(signal, () => command.kill(signal))
process.on('exit', () => {
  for (const pid of paused) resume(pid)
})

/** @type {Set<number>} */
const known = new Set()
while (command.pid !== undefined) {
  for (const pid of testProcessesIn(command.pid)) {
    const stallsItself = runs(pid, AVA_WORKER) && blocksItself(pid)
    if (!known.has(pid) && !stallsItself) void pauseUntilExit(pid)
    known.add(pid)
  }
  await sleep(SEARCH_INTERVAL_MS)
}
