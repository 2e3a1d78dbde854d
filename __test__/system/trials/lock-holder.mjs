// A member in its own process that holds locks on request, with no options but those given. Its parent calls it as it calls ../../support/member-main.mjs.
import { Cluster } from '../../../dist/index.js'
import { answer } from '../../support/calls.mjs'

let cluster
const held = new Map()

answer({
  loaded() {},
  async start(options) {
    cluster = await Cluster.start({ ...options, logger: {} })
    return { address: cluster.self.address }
  },
  async ready(members) {
    await cluster.ready({ members, timeoutMs: 60_000 })
  },
  /** Takes a lock and keeps it. Returns its token, or the code and message of the error. */
  async hold(key, timeoutMs = 60_000) {
    try {
      held.set(key, await cluster.lock(key, { timeoutMs }))
      return { token: held.get(key).token }
    } catch ({ code, message }) {
      return { code, message }
    }
  },
  holds: (key) => held.get(key)?.valid === true,
  /**
   * Requests free locks, and pauses this process before the calls settle. Returns their error messages once it resumes.
   * The event loop is blocked for `blockMs` before and after the pause, while the protocol thread runs.
   */
  async lockAndPause(count, timeoutMs, blockMs) {
    const block = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, blockMs)
    const lock = (_, n) =>
      cluster.lock(`free/${n}`, () => undefined, { timeoutMs }).catch(({ message }) => message)
    const calls = Array.from({ length: count }, lock)
    await null
    block()
    process.kill(process.pid, 'SIGSTOP')
    block()
    return (await Promise.all(calls)).filter((message) => message !== undefined)
  },
  leave: () => cluster.leave(),
  stop: () => cluster?.stop(),
})
