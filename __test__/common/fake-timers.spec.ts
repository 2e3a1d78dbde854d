import { execFileSync } from 'node:child_process'
import { readdirSync, readFileSync } from 'node:fs'
import test from 'ava'
import { Cluster } from '../../ts/index.js'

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

test('start() rejects if node:test has mocked the timers before the import', (t) => {
  const script = `(await import('node:test')).mock.timers.enable()
    const { Cluster } = await import('${new URL('../../ts/index.ts', import.meta.url)}')
    await Cluster.start().catch(({ code }) => console.log(code))`
  const args = ['--import=@oxc-node/core/register', '--input-type=module', '-e', script]
  t.is(execFileSync(process.execPath, args, { encoding: 'utf8' }), 'ERR_HEARSAY_SYSTEM\n')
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
    const imported = /import \{([^}]*)\} from '[^']*\/timers\.js'/.exec(code)?.[1] ?? ''
    for (const [used = ''] of code.matchAll(new RegExp(`(?<![.\\w#])(?:${names.join('|')})`, 'g'))) {
      t.true(imported.includes(used.replace(/\W.*/, '')), `${name} uses the global ${used}`)
    }
  }
})
