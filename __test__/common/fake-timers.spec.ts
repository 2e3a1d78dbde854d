import { execFile } from 'node:child_process'
import { readdirSync, readFileSync } from 'node:fs'
import { pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import test from 'ava'
import { Cluster } from '../../ts/index.ts'
import { bundle } from '../support/bundle.ts'

/** The globals that test runners replace with fake timers. */
const faked = ['setTimeout', 'setInterval', 'setImmediate', 'queueMicrotask', 'performance', 'Date'] as const

test.serial('members start, write, claim and exchange messages under fake timers', async (t) => {
  const real = Object.fromEntries(faked.map((name) => [name, globalThis[name]]))
  const { nextTick } = process
  const still = (): void => {}
  Object.assign(globalThis, {
    setTimeout: still,
    setInterval: still,
    setImmediate: still,
    queueMicrotask: still,
    performance: {},
    Date: { now: () => 0 },
  })
  process.nextTick = still
  try {
    const a = await Cluster.start({ name: 'a' })
    const b = await Cluster.start({ name: 'b', seeds: [a.self.address] })
    await b.ready({ members: 2 })
    const heard = new Promise((resolve) => a.subscribe('t', resolve))
    t.is(await b.claim('job'), true)
    b.respond('double', (n) => 2 * Number(n))
    t.is(await a.request('b', 'double', 2), 4)
    b.broadcast('t', 1)
    t.is(await heard, 1)
    await b.leave()
    await a.stop()
  } finally {
    Object.assign(globalThis, real)
    process.nextTick = nextTick
  }
})

/** Runs `before`, imports the library, runs `after`, and takes a lock. Resolves with 'locked' or an error code. */
async function lockInChild(before: string, after = ''): Promise<string> {
  const library = pathToFileURL(await bundle(new URL('../../ts/index.ts', import.meta.url)))
  const script = `${before}
    const { Cluster } = await import('${library}');
    ${after}
    try {
      await using cluster = await Cluster.start()
      await cluster.waitFor({ members: 2, timeoutMs: 1 }).catch(() => {})
      process.stdout.write(await cluster.lock('job', () => 'locked'))
    } catch ({ code }) {
      process.stdout.write(code)
    }`
  const args = ['--input-type=module', '-e', script]
  return (await promisify(execFile)(process.execPath, args, { timeout: 60_000 })).stdout
}

test('a member works under fake timers from before the import that link to their originals', async (t) => {
  // As `@sinonjs/fake-timers` does, which Sinon, Jest and Vitest use.
  const install = `const clock = {}
    for (const name of ${JSON.stringify(faked)}) {
      clock['_' + name] = globalThis[name]
      globalThis[name] = Object.assign(() => {}, { clock })
    }
    process.getBuiltinModule('node:timers/promises').setTimeout = () => new Promise(() => {})
    process.getBuiltinModule('node:module').syncBuiltinESMExports()`
  t.is(await lockInChild(install), 'locked')
})

test('start() rejects if node:test has mocked a timer before the import, but not after it', async (t) => {
  const mock = (options: string): string => `(await import('node:test')).mock.timers.enable(${options})`
  t.is(await lockInChild(mock(`{ apis: ['setTimeout'] }`)), 'ERR_HEARSAY_SYSTEM')
  t.is(await lockInChild('', mock('')), 'locked')
})

test('only the command line uses the global timers and clocks', (t) => {
  const directory = new URL('../../ts/', import.meta.url)
  const names = [
    '(?:set|clear)(?:Timeout|Interval|Immediate)\\(',
    'queueMicrotask\\(',
    'performance\\.',
    'Date\\.now\\(',
    'process\\.nextTick\\(',
    'new Date\\(\\)',
  ]
  for (const name of readdirSync(directory, { recursive: true, encoding: 'utf8' })) {
    if (!name.endsWith('.ts') || name.startsWith('cli') || name.endsWith('timers.ts')) continue
    // This code runs in a browser, where no test fakes the timers.
    if (/^playground.browser/.test(name)) continue
    const text = readFileSync(new URL(name.replaceAll('\\', '/'), directory), 'utf8')
    const code = text.replace(/\/\*[\s\S]*?\*\/|\/\/.*/g, '')
    const imported = /import \{([^}]*)\} from '[^']*\/timers\.ts'/.exec(code)?.[1] ?? ''
    for (const [used = ''] of code.matchAll(new RegExp(`(?<![.\\w#])(?:${names.join('|')})`, 'g'))) {
      t.true(imported.includes(used.replace(/\W.*/, '')), `${name} uses the global ${used}`)
    }
  }
})
