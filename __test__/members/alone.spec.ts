import test from 'ava'
import { Cluster, type ClusterOptions } from '../../ts/index.ts'
import { child } from '../support/child.ts'
import { hearsay } from '../support/cli.ts'
import { freeAddress, freePort, holdPort } from '../support/ports.mjs'
import { until } from '../support/until.ts'

/** Nothing is sent there, because a socket bound to loopback cannot reach other hosts. */
const REMOTE = '192.0.2.1:7946'
const key = (fill: number): string => Buffer.alloc(32, fill).toString('base64')

/** Returns options with which a member cannot reach its seed, and the expected message and remedy. */
async function unreachableSeeds(): Promise<
  [what: string, options: ClusterOptions, why: RegExp, remedy: RegExp][]
> {
  // Accepts datagrams and connections, but never replies.
  const { port, server, socket } = await holdPort()
  server.unref()
  socket.unref()
  const closed = await freePort()
  return [
    [
      'a name that does not resolve',
      { seeds: ['nobody.invalid:7946'] },
      /nobody\.invalid:7946 cannot be used/,
      /^Check DNS/,
    ],
    [
      'bind on loopback',
      { seeds: [REMOTE, `127.0.0.1:${closed}`] },
      /192\.0\.2\.1:7946 cannot be used: .*bind/,
      /`bind`/,
    ],
    ['another IP family', { seeds: ['[::1]:7946'] }, /\[::1\]:7946 cannot be used/, /`bind`/],
    [
      'a port that refuses',
      { seeds: [`127.0.0.1:${closed}`] },
      new RegExp(`127\\.0\\.0\\.1:${closed} does not answer`),
      /^Start the seed/,
    ],
    [
      'a port that is silent',
      { seeds: [`127.0.0.1:${port}`], keys: [key(1)] },
      new RegExp(`127\\.0\\.0\\.1:${port} does not`),
      /keys|Start the seed/,
    ],
  ]
}

test('a member that cannot reach its seeds reports the cause and a remedy in health() and on the command line', async (t) => {
  for (const [what, options, why, remedy] of await unreachableSeeds()) {
    await using member = await Cluster.start({ profile: 'local', joinTimeoutMs: 100, logger: {}, ...options })
    const own = () => member.health().problems.find(({ severity }) => severity === 'error')
    await until(() => why.test(own()?.message ?? ''), { everyMs: 50 })
    const problem = own()
    t.regex(problem?.message ?? '', why, what)
    t.regex(
      problem?.message ?? '',
      /until a seed answers, `ready\(\)` and `claim` wait, and this member cannot acquire locks/,
      what,
    )
    t.regex(problem?.remedy ?? '', remedy, what)
    t.like(member.health(), { healthy: false, live: true }, what)
    const { url } = await member.listen({ port: 0, authorize: () => true })
    const { code, stdout } = await hearsay(['health'], { HEARSAY_HTTP: url })
    t.is(code, 1, what)
    t.regex(stdout, /^not healthy/, what)
    t.regex(stdout, why, what)
  }
})

test('a member that cannot reach its seeds prints the problem to stderr once', async (t) => {
  const { stderr } = await child(`
    const member = await Cluster.start({ name: 'lone', seeds: ['nobody.invalid:7946'], joinTimeoutMs: 100 })
    const write = process.stderr.write.bind(process.stderr)
    const printed = new Promise((resolve) => {
      process.stderr.write = (...line) => {
        resolve()
        return write(...line)
      }
    })
    await printed
    await member.stop()`)
  t.regex(
    stderr,
    /^hearsay: lone: the seed nobody\.invalid:7946 cannot be used: .*cannot acquire locks\. Check DNS.*\n$/,
  )
})

test('a member on loopback does not start if all its seeds are on other machines', async (t) => {
  const seeds = [REMOTE, '203.0.113.1:7946']
  for (const options of [{ seeds }, { seeds: async () => seeds }, { seeds, bind: 'localhost:0' }]) {
    await t.throwsAsync(Cluster.start({ ...options, joinTimeoutMs: 5_000 }), {
      code: 'ERR_HEARSAY_BIND',
      message: /192\.0\.2\.1:7946 on another machine .* Set bind/,
    })
  }
})

test('a member on loopback with a local and a remote seed confirms writes only as part of a cluster', async (t) => {
  const bind = await freeAddress()
  const seeds = [REMOTE, bind]
  await using early = await Cluster.start({ seeds, logger: {} })
  await t.throwsAsync(early.state.setAndSpread('early', true), {
    code: 'ERR_HEARSAY_SEED',
    message: /cannot reach the cluster: .*set `bind`/,
  })
  await early.stop()
  await using first = await Cluster.start({ bind, seeds, logger: {} })
  await first.state.setAndSpread('first', true)
  await using second = await Cluster.start({ seeds, logger: {} })
  await second.ready({ members: 2, timeoutMs: 60_000 })
  await second.state.setAndSpread('second', true, { timeoutMs: 60_000 })
  t.true(first.state.get('second'))
})
