// Worker processes of `leadEach` under seeded faults. `HEARSAY_SIM_SEEDS=20` runs more seeds.
import { mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { ask, MemberProcess } from '../../support/member-process.mjs'
import { freeAddress } from '../../support/ports.mjs'
import { Scheduler } from '../../support/scheduler.ts'
import { seeds } from '../../support/seeded.ts'
import { hasSignals } from '../../support/signals.ts'
import { until } from '../../support/until.mjs'
import { findOverlaps } from './checker.ts'

/** Longer than the lock coordinator waits for a lease. */
const OUTLASTS_LEASE_MS = 6_500

const keysOf = (count: number, from = 0) => Array.from({ length: count }, (_, i) => `p${from + i}`)

class Fleet {
  readonly workers: MemberProcess[] = []
  /** The list of the workers that start from now on. */
  keys = keysOf(64)
  readonly #t: ExecutionContext
  readonly #addresses: string[] = []
  readonly #directory = mkdtempSync(join(tmpdir(), 'hearsay-workers-'))
  #started = 0

  constructor(t: ExecutionContext) {
    this.#t = t
    t.teardown(() => rmSync(this.#directory, { recursive: true }))
  }

  /** Starts a worker for each environment. */
  async begin(environments: NodeJS.ProcessEnv[]): Promise<void> {
    for (const _ of environments) this.#addresses.push(await freeAddress())
    await Promise.all(environments.map((env, index) => this.start(index, env)))
  }

  async start(index: number, env: NodeJS.ProcessEnv = {}): Promise<void> {
    const name = `worker-${this.#started++}`
    const script = new URL('./member.ts', import.meta.url)
    const worker = await MemberProcess.forTest(this.#t, script, {
      ...env,
      SAMPLES_FILE: join(this.#directory, name),
    })
    const options = { name, bind: this.#addresses[index], seeds: this.#addresses, profile: 'lan' }
    await worker.call('start', options, this.keys)
    await worker.call('ready')
    this.workers[index] = worker
  }

  at(index: number): MemberProcess {
    return this.workers[index] as MemberProcess
  }

  others(...indexes: number[]): number[] {
    return [...this.workers.keys()].filter((index) => !indexes.includes(index))
  }

  async cut(one: number[], other: number[]): Promise<void> {
    const block = (from: number[], to: number[]) => {
      const addresses = to.map((index) => this.#addresses[index])
      return from.map((index) => this.at(index).call('cut', addresses))
    }
    await Promise.all([...block(one, other), ...block(other, one)])
  }

  /** Waits until each key has one worker among these, and no share exceeds another by more than `spread`. */
  async untilDivided(what: string, among = this.others(), spread = 1): Promise<void> {
    const workers = among.map((index) => this.at(index))
    await until(what, 100_000, async () => {
      const shares = await ask<string[]>(workers, 'keys')
      const sizes = shares.map((share) => share.length)
      const isComplete = `${shares.flat().sort()}` === `${this.keys.toSorted()}`
      return (isComplete && Math.max(...sizes) - Math.min(...sizes) <= spread) || `shares of ${sizes}`
    })
  }

  /** Kills the workers, and checks what they have recorded. */
  async judge(): Promise<ReturnType<typeof findOverlaps>> {
    await Promise.all(this.workers.map((worker) => worker.kill()))
    const read = (name: string) => readFileSync(join(this.#directory, name), 'utf8').split('\n').slice(0, -1)
    const lines = readdirSync(this.#directory).flatMap(read)
    return findOverlaps(lines.map((line) => JSON.parse(line)))
  }
}

type Fault = (fleet: Fleet, victim: number, random: Scheduler, coordinator: number) => Promise<void>

/** A lasting fault is repaired only once the other workers run all keys, so an idle key fails the test. */
const FAULTS: Record<string, Fault> = {
  async kill(fleet, victim) {
    await fleet.at(victim).kill()
    await fleet.untilDivided('after a kill', fleet.others(victim))
    await fleet.start(victim)
  },
  async pause(fleet, victim) {
    fleet.at(victim).child.kill('SIGSTOP')
    await fleet.untilDivided('during a pause', fleet.others(victim))
    fleet.at(victim).child.kill('SIGCONT')
  },
  async 'pause near the end of the lease'(fleet, victim, random) {
    fleet.at(victim).child.kill('SIGSTOP')
    await sleep(random.between(2_000, 5_500))
    fleet.at(victim).child.kill('SIGCONT')
  },
  async partition(fleet, victim, random) {
    const minority = [...new Set([victim, random.choose(fleet.others())])]
    await fleet.cut(minority, fleet.others(...minority))
    await fleet.untilDivided('during a partition', fleet.others(...minority))
  },
  async 'split of all workers while functions hang'(fleet, victim, random) {
    const hanging = random.choose([fleet.others(), fleet.others(), fleet.others(victim), [victim]])
    for (const index of hanging) await fleet.at(index).call('hang', random.pick(12))
    await Promise.all(fleet.others().map((index) => fleet.cut([index], fleet.others(index))))
    const isIdle = async () => (await ask<string[]>(fleet.workers, 'keys')).flat().length === 0
    await until('all leases expire', 100_000, isIdle)
    await ask(fleet.workers, 'heal')
    await fleet.untilDivided('while functions hang', fleet.others(), Number.POSITIVE_INFINITY)
    await ask(fleet.workers, 'finish')
  },
  async 'cut link to the lock coordinator'(fleet, _victim, random, coordinator) {
    await fleet.cut([random.choose(fleet.others(coordinator))], [coordinator])
    await sleep(OUTLASTS_LEASE_MS)
    await fleet.untilDivided('while a link is cut', fleet.others(), Number.POSITIVE_INFINITY)
  },
  async 'rollout with a new list'(fleet, _victim, random) {
    fleet.keys = keysOf(64, 1 + random.pick(8))
    for (const index of fleet.others()) {
      await fleet.at(index).call('shutdown')
      await fleet.at(index).kill()
      await fleet.start(index)
      await sleep(random.upTo(1_000))
    }
  },
}

const seededTest = hasSignals ? test.serial : test.serial.skip
const { first, count } = seeds(1)
for (let seed = first; seed < first + count; seed++) {
  seededTest(`seed ${seed}: under faults, no key has two valid workers or stays idle`, async (t) => {
    t.timeout(600_000)
    const random = new Scheduler(seed)
    const fleet = new Fleet(t)
    await fleet.begin([{}, {}, {}, {}, {}])
    await fleet.untilDivided('at the start')
    for (const due = Object.entries(FAULTS); due.length > 0;) {
      const [name, fault] = due.splice(random.pick(due.length), 1)[0] as [string, Fault]
      const coordinator = await untilAllVote(fleet)
      const victim = random.choose([coordinator, coordinator, ...fleet.others()])
      t.log(name, victim === coordinator ? 'at the coordinator' : `at worker ${victim}`)
      await fault(fleet, victim, random, coordinator)
      await ask(fleet.workers, 'heal')
      await fleet.untilDivided(`after the ${name}`)
      t.deepEqual(Object.assign({}, ...(await ask<object>(fleet.workers, 'failures'))), {})
      t.deepEqual((await ask<string[]>(fleet.workers, 'doubled')).flat(), [])
    }
    const { overlaps, tenureCount } = await fleet.judge()
    t.deepEqual(overlaps, [])
    t.true(tenureCount > 2 * fleet.keys.length)
  })
}

/** Waits until the group tolerates the next fault. Returns the index of the lock coordinator. */
async function untilAllVote(fleet: Fleet): Promise<number> {
  let coordinator = -1
  await until('all workers vote', 100_000, async () => {
    const views = await ask<{ liveVoters: number; isCoordinator: boolean }>(fleet.workers, 'voting')
    coordinator = views.findIndex(({ isCoordinator }) => isCoordinator)
    return coordinator >= 0 && views.every(({ liveVoters }) => liveVoters === fleet.workers.length)
  })
  return coordinator
}

test('the checker catches a worker that ignores its lease', async (t) => {
  t.timeout(300_000)
  const fleet = new Fleet(t)
  await fleet.begin([{ IGNORES_LEASE: '1' }, {}, {}])
  await untilAllVote(fleet)
  await until('the worker has keys', 100_000, async () => (await fleet.at(0).call<[]>('keys')).length > 0)
  await fleet.cut([0], [1, 2])
  await fleet.untilDivided('during the partition', [1, 2])
  await fleet.at(0).call('sample')
  t.not((await fleet.judge()).overlaps.length, 0)
})
