// Claims and `leadEach` on real members, while one member has a fault that never ends. These tests count successes,
// and only log the delays. The simulations check delays and rates, in virtual time.
//
// Each fault gets one role for each seed. `HEARSAY_SIM_SEEDS=6` covers all roles, with three and five members.
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { Cluster, type ClusterOptions } from '../../../ts/index.ts'
import { MemberProcess } from '../../support/member-process.mjs'
import { freeAddress } from '../../support/ports.mjs'
import { seeds } from '../../support/seeded.ts'
import { hasSignals } from '../../support/signals.ts'
import { until } from '../../support/until.mjs'
import { type Log, Workload } from './workload.ts'

const { first: FROM, count: SEEDS } = seeds(1)
const ROLES = ['coordinator', 'voter', 'non-voter'] as const
const KEYS = Array.from({ length: 10 }, (_, index) => `p${index}`)
const TIMEOUT_MS = 100_000
/** The first delay is over by then, so later successes show that the members continue. */
const SETTLED_AFTER_MS = 15_000
const SUCCESSES = 10

interface Fleet {
  faulty: MemberProcess
  /** Without a faulty coordinator, the first one coordinates. */
  healthy: Cluster[]
}

interface Fault {
  inject(fleet: Fleet): Promise<unknown>
  /** Options of the faulty member. */
  options?: ClusterOptions
  /** Whether the faulty member can still hold locks, and so may keep its keys. */
  keepsKeys?: boolean
}

const FAULTS: Record<string, Fault> = {
  deaf: { inject: ({ faulty }) => faulty.call('loss', 0, 1) },
  mute: { inject: ({ faulty }) => faulty.call('loss', 1, 0) },
  cut: { inject: ({ faulty, healthy }) => faulty.call('cut', [healthy[0]?.self.address]), keepsKeys: true },
  far: { inject: ({ faulty }) => faulty.call('delay', 75), keepsKeys: true },
  flapping: { inject: async (fleet) => void flap(fleet).catch(() => {}), keepsKeys: true },
  full: {
    inject: fill,
    options: { limits: { storeBytesMax: 200_000, valueBytesMax: 8_000 } },
    keepsKeys: true,
  },
  frozen: { inject: async ({ faulty }) => faulty.child.kill('SIGSTOP') },
  blocked: {
    inject: ({ faulty }) => faulty.call('blockEventLoop', 2 * TIMEOUT_MS),
    options: { locks: { blockedMaxMs: 5_000 } },
  },
}

/** Rejects when the faulty process is killed. */
async function flap({ faulty, healthy }: Fleet): Promise<never> {
  const addresses = healthy.map(({ self }) => self.address)
  for (;;) {
    await faulty.call('cut', addresses)
    await sleep(3_000, undefined, { ref: false })
    await faulty.call('heal')
    await sleep(4_000, undefined, { ref: false })
  }
}

async function fill({ faulty, healthy }: Fleet): Promise<void> {
  for (let n = 0; n < 1_000; n++) healthy[0]?.state.set(`filler/${n}`, 'x'.repeat(n < 300 ? 800 : 1))
  await until('a full store', TIMEOUT_MS, () => faulty.call<boolean>('isFull'), 200)
}

async function startFleet(
  t: ExecutionContext,
  size: number,
  role: string,
  own: ClusterOptions,
): Promise<Fleet> {
  const addresses = await Promise.all(Array.from({ length: size }, () => freeAddress()))
  const options = { seeds: addresses, profile: 'lan', logger: {} } as const
  const faulty = await MemberProcess.forTest(t, new URL('./faulty.process.ts', import.meta.url))
  const locks = { ...own.locks, voter: role !== 'non-voter' }
  const [healthy] = await Promise.all([
    Promise.all(addresses.slice(1).map((bind, n) => Cluster.start({ ...options, bind, name: `m${n}` }))),
    faulty.call('start', { ...options, ...own, locks, bind: addresses[0], name: 'faulty' }),
  ])
  t.teardown(() => Promise.all(healthy.map((cluster) => cluster.stop())).then())
  const first = healthy[0] as Cluster
  await (role === 'coordinator'
    ? faulty.call('bootstrap')
    : first.lock('first', () => {}, { timeoutMs: 60_000 }))
  const voters = role === 'non-voter' ? size - 1 : size
  await until('the voters', TIMEOUT_MS, async () => healthy.every((one) => one.voters().length === voters))
  return { faulty, healthy }
}

const fewestDecisions = (logs: Log[], since: number): number =>
  Math.min(...logs.map(({ decisions }) => decisions.filter((at) => at > since).length))

/** The keys that have too few steps after `since`. */
function idleKeys(logs: Log[], since: number): string[] {
  const steps = logs.flatMap((log) => log.steps).filter(([, , at]) => at > since)
  return KEYS.filter((key) => steps.filter(([worked]) => worked === key).length < SUCCESSES)
}

function longestGapMs(times: number[], since: number): number {
  const later = times.filter((time) => time > since).sort((a, b) => a - b)
  return Math.max(...later.map((time, index) => time - (later[index - 1] ?? since)))
}

function checkExclusion(t: ExecutionContext, logs: Log[]): void {
  const wins = logs.flatMap((log) => log.wins)
  t.is(new Set(wins).size, wins.length, 'a job has two winners')
  const steps = logs.flatMap((log) => log.steps)
  const overlaps = steps.filter(([key, token, before]) =>
    steps.some(([other, newer, , after]) => other === key && newer > token && after < before),
  )
  t.deepEqual(overlaps, [], 'a lease was valid after its successor had begun')
}

/** Starts all workloads, and returns the logs of the healthy members once each leads some keys. */
async function startWork(t: ExecutionContext, { faulty, healthy }: Fleet): Promise<Log[]> {
  // The faulty member starts first, and so becomes the planner of `leadEach`.
  await faulty.call('work', KEYS)
  await until(
    'the first worker',
    TIMEOUT_MS,
    async () => (await faulty.call<Log>('log')).steps.length > 0,
    200,
  )
  const workloads = healthy.map((cluster) => new Workload(cluster, KEYS))
  for (const workload of workloads) t.teardown(() => workload.stop())
  const logs = workloads.map(({ log }) => log)
  await until('a share for each', TIMEOUT_MS, async () => logs.every(({ steps }) => steps.length > 0), 200)
  return logs
}

function describeDelays(claimants: Log[], workers: Log[], faultAt: number): string {
  const stepsOf = (key: string): number[] =>
    workers.flatMap(({ steps }) => steps.filter(([worked]) => worked === key).map(([, , at]) => at))
  const claimMs = Math.max(...claimants.map(({ decisions }) => longestGapMs(decisions, faultAt)))
  const keyMs = Math.max(...KEYS.map((key) => longestGapMs(stepsOf(key), faultAt)))
  const since = faultAt + SETTLED_AFTER_MS
  const rate = (1_000 * fewestDecisions(claimants, since)) / (Date.now() - since)
  return `claims waited ${claimMs} ms, and then made ${rate.toFixed(1)} a second; keys waited ${keyMs} ms`
}

async function play(t: ExecutionContext, fault: Fault, role: string, size: number): Promise<void> {
  t.timeout(3 * TIMEOUT_MS)
  const fleet = await startFleet(t, size, role, fault.options ?? {})
  const logs = await startWork(t, fleet)
  let faultyLog = await fleet.faulty.call<Log>('log')
  const coordinator = fleet.healthy[0]?.voters().find((voter) => voter.coordinator)?.name
  // A member that cannot reach the coordinator gets no lock, and so no claim.
  const claimants = fault === FAULTS.cut && coordinator === 'faulty' ? logs.slice(1) : logs

  await fault.inject(fleet)
  const faultAt = Date.now()
  const since = faultAt + SETTLED_AFTER_MS
  const hasContinued = async (): Promise<true | string> => {
    if (fault.keepsKeys) faultyLog = await fleet.faulty.call<Log>('log')
    const all = [...logs, faultyLog]
    const won = all.flatMap(({ wins }) => wins).filter((dueAt) => dueAt > since).length
    const [decided, idle] = [fewestDecisions(claimants, since), idleKeys(all, since)]
    const isEnough = Math.min(won, decided) >= SUCCESSES && idle.length === 0
    return isEnough || `${decided} claims decided, ${won} won, idle keys: ${idle}`
  }
  await until('progress', TIMEOUT_MS, hasContinued, 1_000)

  checkExclusion(t, [...logs, faultyLog])
  t.log(`coordinator ${coordinator}; ${describeDelays(claimants, [...logs, faultyLog], faultAt)}`)
}

/** The healthy members of all tests share one native thread, so only this many clusters run at a time. */
const lanes: Promise<void>[] = Array(4).fill(Promise.resolve())

for (let seed = FROM; seed < FROM + SEEDS; seed++) {
  for (const [index, [name, fault]] of Object.entries(FAULTS).entries()) {
    const role = ROLES[(seed + index) % ROLES.length] as string
    const size = seed % 2 === 1 ? 3 : 5
    const declare = name === 'frozen' && !hasSignals ? test.skip : test
    declare(`claims and keys continue beside a ${name} ${role} among ${size}, seed ${seed}`, async (t) => {
      const lane = index % lanes.length
      const played = (lanes[lane] as Promise<void>).then(() => play(t, fault, role, size))
      lanes[lane] = played.catch(() => {})
      await played
    })
  }
}
