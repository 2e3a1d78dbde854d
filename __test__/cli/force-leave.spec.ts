import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import test from 'ava'
import { nativeOf } from '../../ts/addon/natives.ts'
import type { Cluster, Problem } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { hearsay } from '../support/cli.ts'
import { onTerminal, startOnTerminal } from '../support/terminal.ts'
import { until } from '../support/until.ts'

const deaths = (cluster: Cluster): Problem[] =>
  cluster.health().problems.filter(({ code }) => code === 'member-dead')

/** Five voters. The first member records the warnings of its log, and serves HTTP. */
async function startVoters() {
  const warnings: string[] = []
  const logger = { warn: (_: object, message: string) => void warnings.push(message) }
  const members = await createTestCluster(5, (index) => ({ logger: index === 0 ? logger : {} }))
  const [first] = members.clusters as [Cluster]
  await first.lock('billing', () => {}, { timeoutMs: 60_000 })
  await until(() => first.voters().length === 5, { everyMs: 50 })
  const env = { HEARSAY_HTTP: (await first.listen({ port: 0 })).url }
  const split = async () => {
    members.partition([0, 1], [2, 3, 4])
    await until(() => deaths(first).length === 3, { everyMs: 50 })
  }
  const lockWarnings = () => warnings.filter((message) => message.includes('two holders'))
  return { members, first, env, split, lockWarnings }
}

test.serial('in a partition, every way to remove a voter warns of a second lock holder', async (t) => {
  const { members, first, env, split, lockWarnings } = await startVoters()
  t.teardown(() => members.stopAll())
  await split()
  for (const { message, remedy } of deaths(first)) {
    t.regex(message, /3 members vanished together, possibly in a partition/)
    t.regex(remedy, /^Restore the network first.*two holders: hearsay force-leave --yes m\d$/)
  }
  t.regex((await hearsay(['members'], env)).stderr, /partition.*\n.*two holders: hearsay force-leave/)
  t.regex((await hearsay(['force-leave', '--help'])).stdout, /two\s+holders/)

  const url = `${env.HEARSAY_HTTP.replace(/\/$/, '')}/v1/force-leave/m2`
  for (const [method, liveness] of Object.entries({ GET: 'dead', POST: 'left' })) {
    const response = await fetch(url, { method, headers: { 'content-type': 'application/json' } })
    const answer = (await response.json()) as { liveness: string; warning: string }
    t.is(answer.liveness, liveness)
    t.regex(answer.warning, /no member saw m2 exit.*two holders/)
  }
  const refused = await hearsay(['force-leave', 'm3'], env)
  t.is(refused.code, 1)
  t.regex(refused.stderr, /two holders\n.*nothing was changed.*--yes/)
  t.is(first.member('m3')?.liveness, 'dead')
  const printed =
    deaths(first)
      .find(({ member }) => member === 'm3')
      ?.remedy.split(': hearsay ')[1] ?? ''
  const script = await hearsay(printed.split(' '), env)
  t.like(script, { code: 0, stdout: 'm3 is marked as left\n' })
  t.regex(script.stderr, /^warning: no member saw m3 exit.*two holders\n$/)
  t.is(lockWarnings().length, 2, 'the function logs each removal')
})

onTerminal('on a terminal, force-leave asks before it removes a voter that may be running', async (t) => {
  const { members, first, env, split } = await startVoters()
  t.teardown(() => members.stopAll())
  await split()
  for (const [answer, code, liveness] of [
    ['\n', 1, 'dead'],
    ['yes\n', 0, 'left'],
  ] as const) {
    const command = startOnTerminal(['force-leave', 'm2'], env)
    await command.shows("Type 'yes'")
    t.is(first.member('m2')?.liveness, 'dead')
    command.type(answer)
    t.is(await command.ended, code, command.printed())
    t.is(first.member('m2')?.liveness, liveness)
  }
  t.is(await startOnTerminal(['force-leave', 'm3', '--yes'], env).ended, 0)
  t.is(first.member('m3')?.liveness, 'left')
})

test.serial('a voter that was seen to exit is removed without a warning', async (t) => {
  const { members, first, env, lockWarnings } = await startVoters()
  t.teardown(() => members.stopAll())
  // An exit has witnesses only once the liveness connections are open.
  await until(() => members.clusters.every((cluster) => nativeOf(cluster).connectedPeerCount() === 4))
  await members.kill(4)
  await until(() => deaths(first)[0]?.message.endsWith('its process exited'), { everyMs: 50 })
  t.like(await hearsay(['force-leave', 'm4'], env), { code: 0, stderr: '' })
  t.deepEqual(lockWarnings(), [])
})

test('force-leave warns and works with a member that forbids the preview', async (t) => {
  const server = createServer(({ method }, response) =>
    response.writeHead(method === 'POST' ? 200 : 403).end('{}'),
  )
  t.teardown(() => void server.close())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const HEARSAY_HTTP = `127.0.0.1:${(server.address() as AddressInfo).port}`
  const { code, stderr } = await hearsay(['force-leave', 'a', '--yes'], { HEARSAY_HTTP })
  t.is(code, 0)
  t.regex(stderr, /^warning: could not check whether a is a voter.*two holders\n$/)
})
