// What large values and many keys cost the process: its memory while it reads 1,000 values of 1 MB, and the longest turn of its event loop while
// 50,000 keys expire. Each question has a process of its own, which does not inherit the garbage of another.
import { execFileSync } from 'node:child_process'
import { setTimeout as sleep, setImmediate as turn } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { Cluster } from '../dist/index.js'

const MEGABYTE = 1_000_000
const VALUES = 1_000
const KEYS = 50_000

async function read(codec) {
  const cluster = await Cluster.start({ codec })
  // One value for all writes leaves no garbage whose memory the reads could use.
  const value = codec === 'bytes' ? new Uint8Array(MEGABYTE).fill(1) : 'x'.repeat(MEGABYTE)
  for (let n = 0; n < VALUES; n++) cluster.state.set(`k/${n}`, value)
  await sleep(1_000)
  const before = process.memoryUsage.rss()
  let [most, bytes] = [before, 0]
  for (let n = 0; n < VALUES; n++) {
    bytes += cluster.state.get(`k/${n}`).length
    most = Math.max(most, process.memoryUsage.rss())
  }
  const mb = (size) => `${Math.round(size / MEGABYTE).toLocaleString('en')} MB`
  console.log(
    `${mb(bytes)} read in one loop, codec ${codec}: resident memory of ${mb(before)} grows by ${mb(most - before)}`,
  )
  await cluster.stop()
}

async function expire() {
  const cluster = await Cluster.start()
  let expired = 0
  const watching = (async () => {
    for await (const { type } of cluster.state.watch()) if (type === 'expire' && ++expired === KEYS) return
  })()
  const write = async (ttlMs) => {
    for (let n = 0; n < KEYS; n++) {
      cluster.state.set(`k/${n}`, n, { ttlMs: ttlMs() })
      if (n % 500 === 0) await turn()
    }
  }
  // A rehearsal tells how long the writes take, so that all lifetimes can end together after them.
  const began = Date.now()
  await write(() => 3_600_000)
  const writtenAt = Date.now() + 4 * (Date.now() - began) + 2_000
  // Lifetimes end at whole seconds. In the middle of one, a millisecond more or less moves no key to the next.
  const endAt = Math.ceil(writtenAt / 1_000) * 1_000 + 500
  await write(() => endAt - Date.now())
  await sleep(endAt - 1_000 - Date.now())
  let [longest, first] = [0, undefined]
  for (let last = performance.now(); expired < KEYS;) {
    await turn()
    const now = performance.now()
    longest = Math.max(longest, now - last)
    if (expired > 0) first ??= last
    last = now
  }
  const all = Math.round(performance.now() - first)
  console.log(
    `${KEYS.toLocaleString('en')} keys expire in one second: the event loop is blocked for at most ${longest.toFixed(1)} ms, and a watcher has all events after ${all} ms`,
  )
  await watching
  await cluster.stop()
}

const questions = { json: () => read('json'), bytes: () => read('bytes'), expire }
const asked = questions[process.argv[2]]
if (asked !== undefined) await asked()
else {
  for (const name of Object.keys(questions))
    execFileSync(process.execPath, [fileURLToPath(import.meta.url), name], { stdio: 'inherit' })
}
