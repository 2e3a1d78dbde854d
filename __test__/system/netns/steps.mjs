// The steps of `npm run test:system -- netns`. Each does something to a cluster of processes in network namespaces, and returns figures or throws.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { ask, nodeCommand } from '../../support/member-process.mjs'
import { check, sum, until } from '../../support/until.mjs'
import { range } from './cluster.mjs'
import { PORT } from './lab.mjs'

/** Members that are silent for longer may be declared dead: 1 s until the first suspicion, and the profile's `patienceMs`. */
const SILENT_MS = { local: 3_000, lan: 5_000, wan: 9_000 }

/** Fails if members were told of a death since their events were read last. `of` says of whom. */
async function noDeaths(cluster, of) {
  const deaths = (await cluster.deaths()).length
  check(deaths === 0, `${deaths} deaths were told of ${of}`)
}

/** Starts all members. Waits `restMs` at the end, so that the traffic of the start does not count in later steps. */
export async function join(cluster, { restMs = 0 } = {}) {
  const start = performance.now()
  await cluster.add(0)
  await Promise.all(range(1, cluster.count).map((index) => cluster.add(index)))
  const { viewsMs } = await cluster.whole('join')
  const startedAndWholeMs = Math.round(performance.now() - start)
  await sleep(restMs)
  return { processes: cluster.count, startedAndWholeMs, viewsMs }
}

/**
 * Cuts the cluster in halves for `ms`, writes keys on both sides, and heals it. `oneWay`: only packets from the first half to the
 * second are dropped. `buried`: waits before the heal until each side has declared the other dead. `account`: waits until all members
 * have reported `partitionHealed`.
 */
export async function split(cluster, { ms, keys = 200, oneWay = false, buried = false, account = false }) {
  const half = cluster.count >> 1
  const [a, b] = [range(0, half), range(half, cluster.count)]
  const before = await cluster.rate()
  await cluster.ask('seen')
  const start = performance.now()
  cluster.block(a, b, 'drop')
  if (!oneWay) cluster.block(b, a, 'drop')
  await cluster.write(a[0], [...range(0, keys).map((n) => `a/${start}/${n}`), `both/${start}`])
  await cluster.write(b[0], [...range(0, keys).map((n) => `b/${start}/${n}`), `both/${start}`])
  let buriedMs = null
  if (buried) {
    const seesItself = async (side) => {
      const members = side.map((index) => cluster.member(index))
      return (await ask(members, 'view')).every((view) => view.size === side.length)
    }
    buriedMs = await until('each side buries the other', 75_000, async () => {
      return (await seesItself(a)) && (await seesItself(b))
    })
  }
  await sleep(Math.max(0, ms - (performance.now() - start)))
  cluster.heal()
  const healed = performance.now()
  const { viewsMs, rootsMs } = await cluster.whole('heal')
  const { keys: size } = await cluster.member(0).call('view')
  const idle = await cluster.idleAgain(before, healed)
  const reports = []
  if (account) {
    const from = performance.now()
    // A member reports the heal when Merkle roots have been equal for a while, after half a minute at the latest.
    while (reports.length < cluster.count && performance.now() - from < 35_000) {
      reports.push(...(await cluster.ask('seen')).flatMap((s) => s.healed))
      if (reports.length < cluster.count) await sleep(200)
    }
    check(reports.length === cluster.count, `partitionHealed was told ${reports.length} times`)
    // The figures are those of each member. They may be 0 for a member that got everything as rumors and needed no anti-entropy.
    check(
      reports.every((t) => t.members.length > 0) && sum(reports.map((t) => t.bytes)) > 0,
      `an account of the heal is empty: ${JSON.stringify(reports)}`,
    )
  }
  return {
    splitMs: ms,
    buriedMs,
    viewsMs,
    rootsMs,
    keys: size,
    idleBefore: Math.round(before),
    ...idle,
    healed: reports.length && {
      members: reports[0].members.length,
      keysReceived: sum(reports.map((t) => t.keysReceived)),
      keysSent: sum(reports.map((t) => t.keysSent)),
      bytes: sum(reports.map((t) => t.bytes)),
      durationMsMax: Math.max(...reports.map((t) => t.durationMs)),
    },
  }
}

export async function loss(cluster, { share, ms }) {
  await cluster.ask('seen')
  cluster.lose(share)
  const from = performance.now()
  await sleep(ms / 2)
  const key = `loss/${from}`
  await cluster.write(0, [key])
  const updateMs = await until('an update everywhere', 20_000, async () => {
    return (await cluster.ask('get', [key])).every(([value]) => value !== null)
  })
  await sleep(Math.max(0, ms - (performance.now() - from)))
  cluster.heal()
  await noDeaths(cluster, 'living members')
  return { loss: share, ms, updateMs, ...(await cluster.whole('after loss')) }
}

/** Ends one member after the other in the ways of `order` (see `Cluster.end`), and starts them again with their names. */
export async function endAndRestart(cluster, order) {
  const ended = order.map((how, i) => ({ how, index: cluster.count - 1 - i }))
  const start = performance.now()
  for (const { how, index } of ended) await cluster.end(index, how)
  const expected = { leave: 'left', term: 'left', stop: 'dead', kill: 'dead' }
  const knownMs = {}
  for (const { how, index } of ended) {
    await until(`m${index} after ${how}`, 30_000, async () => {
      const states = (await cluster.ask('view')).map(
        (v) => v.members.find((m) => m.name === `m${index}`)?.liveness,
      )
      return states.every((state) => state === expected[how]) || `held ${states}`
    })
    knownMs[`${how} m${index}`] = Math.round(performance.now() - start)
  }
  await Promise.all(ended.map(({ index }) => cluster.add(index)))
  const { viewsMs, rootsMs } = await cluster.whole('started again')
  return { order: order.join(), knownMs, againViewsMs: viewsMs, againRootsMs: rootsMs }
}

/**
 * A firewall refuses all packets between half of the members, or only the `last` one, and the others. `resets`: their connections are also
 * reset.
 */
export async function refuse(cluster, { ms, last = false, resets = false }) {
  await cluster.ask('seen')
  const first = last ? cluster.count - 1 : cluster.count >> 1
  const apart = range(first, cluster.count)
  const start = performance.now()
  const refusals = ['meta l4proto tcp reject with tcp reset', 'reject']
  cluster.block(range(0, first), apart, ...refusals)
  cluster.block(apart, range(0, first), ...refusals)
  const reset = ['ss', '-K', 'state', 'established', 'dst', '10.77.0.0/16']
  if (resets) for (const index of apart) cluster.run(`m${index}`, reset)
  await sleep(Math.max(0, ms - (performance.now() - start)))
  cluster.heal()
  // A busy machine needs seconds to change the rules of all hosts.
  const refusedMs = Math.round(performance.now() - start)
  const whole = await cluster.whole('after refusals')
  if (refusedMs < SILENT_MS[cluster.profile])
    await noDeaths(cluster, `members behind a firewall, after ${refusedMs} ms`)
  return { refusedMs, members: apart.length, resets, ...whole }
}

/** Connections to the last member pass a sidecar, which is killed and restarted. Nobody may take that for the death of the member. */
export async function sidecar(cluster, { times = 3 } = {}) {
  const [index, port] = [cluster.count - 1, 15_006]
  const proxy = nodeCommand(new URL('./proxy.mjs', import.meta.url))
  const run = async () => {
    const line = [...proxy, String(port), cluster.ips[index], String(PORT)]
    const [program, ...args] = [...cluster.launcher(`m${index}`), ...line]
    const child = spawn(program, args)
    await once(child.stdout, 'data')
    return child
  }
  await cluster.end(index, 'leave')
  const redirect = `iifname eth0 tcp dport ${PORT} redirect to :${port}`
  const chain = `pre { type nat hook prerouting priority -100; ${redirect}; }`
  cluster.nft(`m${index}`, `table ip sidecar { chain ${chain}; }`)
  let side = await run()
  try {
    await cluster.add(index)
    await cluster.whole('behind a sidecar')
    for (let i = 0; i < times; i++) {
      // By then all members have opened their lines, which reveal killed processes.
      await sleep(Math.max(3_000, cluster.idleMs))
      await cluster.ask('seen')
      side.kill('SIGKILL')
      await once(side, 'exit')
      await sleep(1_000)
      side = await run()
      await noDeaths(cluster, 'a member whose sidecar had ended')
    }
    return { restarts: times, ...(await cluster.whole('after its sidecar')) }
  } finally {
    side.kill('SIGKILL')
  }
}

/** A process is killed, and restarts at once at the same address. Only its earlier run may be declared dead. */
export async function restartAtOnce(cluster) {
  // By then all members have opened their lines, which reveal killed processes.
  await sleep(Math.max(3_000, cluster.idleMs))
  await cluster.ask('seen')
  const index = cluster.count - 1
  await cluster.end(index, 'kill')
  await cluster.add(index)
  const whole = await cluster.whole('started again at once')
  await sleep(2 * cluster.idleMs)
  const died = (await cluster.deaths()).length
  check(died <= cluster.count - 1, `${died} deaths were told of one`)
  await cluster.whole('some time after')
  return { toldOfTheDeath: died, ...whole }
}

export async function suspend(cluster, { ms, mayDie }) {
  await cluster.ask('seen')
  const index = cluster.count - 1
  const { child, name } = cluster.member(index)
  child.kill('SIGSTOP')
  await sleep(ms)
  child.kill('SIGCONT')
  const whole = await cluster.whole('continued')
  const died = await cluster.deaths()
  check(mayDie || died.length === 0, `a stop of ${ms} ms was taken for a death`)
  const healthy = died.filter((m) => m.name !== name)
  check(healthy.length === 0, `${healthy.map((m) => m.name)} were declared dead, who had not stopped`)
  return {
    stoppedMs: ms,
    declaredDeadBy: died.filter((m) => m.name === name).length,
    healthyDeclaredDead: healthy.length,
    ...whole,
  }
}

/** A process is killed, and one with the same name starts at another address. */
export async function restartElsewhere(cluster) {
  const index = cluster.count - 1
  await cluster.end(index, 'kill')
  cluster.move(index)
  await cluster.add(index)
  const whole = await cluster.whole('elsewhere')
  return { address: cluster.member(index).address, ...whole }
}

/** The address of a machine changes while its member runs, bound to all addresses. The member must notice that and tell the others. */
export async function changeAddress(cluster) {
  const index = cluster.count - 1
  await cluster.end(index, 'leave')
  await cluster.add(index, { bind: `0.0.0.0:${PORT}` })
  await cluster.whole('bound to all addresses')
  cluster.move(index)
  const address = `m${index}@${cluster.ips[index]}:${PORT}`
  const knownMs = await until('the new address everywhere', 40_000, async () => {
    return (await cluster.ask('view')).every((view) => view.addresses.includes(address))
  })
  return { address, knownMs, ...(await cluster.whole('moved')) }
}
