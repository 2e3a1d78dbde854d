import test from 'ava'
import { Cluster, type ClusterOptions } from '../../ts/index.js'
import { child } from '../support/child.js'
import { hearsay } from '../support/cli.js'
import { freePort, holdPort } from '../support/ports.mjs'
import { until } from '../support/until.js'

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
    // Nothing is sent, because a socket bound to loopback cannot reach other hosts.
    ['bind on loopback', { seeds: ['192.0.2.1:7946'] }, /192\.0\.2\.1:7946 cannot be used: .*bind/, /`bind`/],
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
