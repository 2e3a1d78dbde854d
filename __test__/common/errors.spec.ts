import { readFileSync } from 'node:fs'
import { runInNewContext } from 'node:vm'
import test from 'ava'
import {
  AbortError,
  copyWithCurrentStack,
  fromNative,
  HearsayError,
  messageOf,
  throwIfAborted,
} from '../../ts/common/errors.ts'
import { perProcess } from '../../ts/common/per-process.ts'
import { reasonOf, withReason } from '../../ts/common/reasons.ts'
import { Cluster } from '../../ts/index.ts'

test('HearsayError has a code and a cause', (t) => {
  const cause = new Error('below')
  const error = new HearsayError('ERR_HEARSAY_BIND', 'no', { cause })
  t.true(error instanceof Error)
  t.like(error, { name: 'HearsayError', code: 'ERR_HEARSAY_BIND', message: 'no', cause })
})

test('fromNative keeps known codes and maps other errors to ERR_HEARSAY_INTERNAL', (t) => {
  const known = fromNative(Object.assign(new Error('m'), { code: 'ERR_HEARSAY_KEY' }))
  t.like(known, { code: 'ERR_HEARSAY_KEY', message: 'm' })
  const odd = new TypeError('x')
  t.like(fromNative(odd), { code: 'ERR_HEARSAY_INTERNAL', message: 'x', cause: odd })
  t.is(fromNative('text').message, 'text')
  // Some test runners run each file in its own realm, but the addon's errors belong to the main realm.
  const foreign = runInNewContext("Object.assign(new Error('m'), { code: 'ERR_HEARSAY_KEY' })")
  t.false(foreign instanceof Error)
  t.like(fromNative(foreign), { code: 'ERR_HEARSAY_KEY', message: 'm' })
  t.is(fromNative(known), known)
})

test('messageOf returns a string for any thrown value', (t) => {
  const thrown = [
    new Error('no'),
    7,
    Object.assign(new Error(), { message: 7 }),
    Symbol('s'),
    Object.create(null),
  ]
  const texts = thrown.map(messageOf)
  t.deepEqual(texts.slice(0, 4), ['no', '7', '7', 'Symbol(s)'])
  t.is(typeof texts[4], 'string')
})

test('throwIfAborted throws an AbortError with the reason as its cause', (t) => {
  throwIfAborted(undefined)
  throwIfAborted(new AbortController().signal)
  const error = t.throws(() => throwIfAborted(AbortSignal.abort('why')), { instanceOf: AbortError })
  t.like(error, { name: 'AbortError', code: 'ABORT_ERR', cause: 'why' })
})

test('every error code is documented, and the list includes all codes of the runtime', (t) => {
  const source = readFileSync(new URL('../../ts/common/errors.ts', import.meta.url), 'utf8')
  const listed = [...source.matchAll(/^ {2}'(ERR_HEARSAY_\w+)',$/gm)].map((found) => found[1])
  const rows = [...source.matchAll(/^ \* \| `(ERR_HEARSAY_\w+)` \|/gm)].map((found) => found[1])
  t.deepEqual(rows, listed)
  t.true(listed.length > 15)
  const runtime = readFileSync(new URL('../../crates/runtime/src/error.rs', import.meta.url), 'utf8')
  for (const [code] of runtime.matchAll(/ERR_HEARSAY_[A-Z_]+/g)) t.true(listed.includes(code), code)
})

/** Async calls, each set up to reject. */
const calls: Record<string, (cluster: Cluster) => Promise<unknown>> = {
  async waitFor(cluster) {
    await cluster.waitFor({ members: 9, timeoutMs: 1 })
  },
  async request(cluster) {
    await cluster.request(cluster.self.name, 'never', 1, { timeoutMs: 1 })
  },
  async aborted(cluster) {
    await cluster.request(cluster.self.name, 'never', 1, { signal: AbortSignal.timeout(1) })
  },
  async unanswered(cluster) {
    await cluster.request(cluster.self.name, 'none')
  },
  async spread(cluster) {
    cluster.state.set('k', 1)
    await cluster.state.spread('k', { others: 1, timeoutMs: 1 })
  },
  async flush(cluster) {
    await cluster.state.flush()
  },
  async join(cluster) {
    await cluster.join(['127.0.0.1:9'], { timeoutMs: 1 })
  },
  async start({ self }) {
    await Cluster.start({ bind: '192.0.2.1:1', keys: ['none'], name: self.name })
  },
}

test('the stack trace of a rejected call includes the awaiting line', async (t) => {
  const cluster = await Cluster.start()
  t.teardown(() => cluster.stop())
  cluster.respond('never', () => new Promise(() => {}))
  for (const [name, call] of Object.entries(calls)) {
    const error = await t.throwsAsync(call(cluster), undefined, name)
    t.regex(error?.stack ?? '', new RegExp(`async \\S*${name} .*errors\\.spec`), `${name}: ${error?.stack}`)
  }
})

test('a reason is invisible to users, and survives a copy of the error and of the library', (t) => {
  const create = () => new HearsayError('ERR_HEARSAY_TIMEOUT', 'no')
  const copy = copyWithCurrentStack(withReason(create(), { is: 'lock-held' })) as HearsayError
  t.deepEqual(Reflect.ownKeys(copy).sort(), Reflect.ownKeys(create()).sort())
  t.deepEqual(reasonOf(copy), { is: 'lock-held' })
  // Another copy of the library finds the same table.
  t.deepEqual(perProcess('reasons', () => new WeakMap()).get(copy), { is: 'lock-held' })
  t.is(reasonOf('no'), undefined)
})
