// One faulty member must not stop the claims of the others. The claim code is real. The locks and the failure detector
// are models, so `hearsay-sim progress` checks those, and system/progress checks all layers together.
import test from 'ava'
import { HearsayError } from '../../ts/common/errors.ts'
import { seeds } from '../support/seeded.ts'
import { type Member, World } from './claim-model.ts'
import { Regions } from './regions.ts'

const { first: FROM, count: SEEDS } = seeds(3)

/** A lease, a failure detection, and the retries after them. */
const DELAY_MAX_MS = 13_000
const USUAL_MS = 5_000
const FAULT_MS = 45_000
/** The rate is checked in windows of this length, once the first delay must be over. */
const WINDOW_MS = 10_000
const SETTLED_AFTER_MS = 15_000
/** All members claim the same job, which changes at this interval. */
const JOB_INTERVAL_MS = 250
const FAR_ROUND_TRIP_MS = 150
/** A claim takes six round trips. */
const CLAIM_TRIPS = 6

class FaultyWorld extends World {
  /** The direction in which a member that is cut off still has contact. */
  passes: (from: Member, to: Member) => boolean = () => false
  /** When each member's calls were decided. */
  readonly decisions = new Map<Member, number[]>()

  override carry(ms: number, from: Member, to: Member, act: () => void): void {
    if (from.isCutOff === to.isCutOff || !this.passes(from, to)) super.carry(ms, from, to, act)
    else this.at(ms, act)
  }
}

class OneFarMember extends Regions {
  far: string | undefined

  override roundTripMs(a: string, b: string): number {
    return a !== b && (a === this.far || b === this.far) ? FAR_ROUND_TRIP_MS : 0
  }
}

/** Injects a fault. Returns the periods, from its start, in which a stated exception lets the others wait. */
type Fault = (world: FaultyWorld, faulty: Member) => [from: number, to: number][]

const lasting =
  (inject: (world: FaultyWorld, faulty: Member) => void): Fault =>
  (world, faulty) => {
    inject(world, faulty)
    return []
  }

const FAULTS: Record<string, Fault> = {
  deaf: lasting((world, faulty) => {
    world.passes = (from) => from === faulty
    world.cutOff(faulty, FAULT_MS)
  }),
  mute: lasting((world, faulty) => {
    world.passes = (_, to) => to === faulty
    world.cutOff(faulty, FAULT_MS)
  }),
  far: lasting((world, faulty) => {
    Object.assign(world.regions, { far: faulty.name })
  }),
  full: lasting((_, faulty) => {
    faulty.merge = () => {}
    faulty.write = () => {
      throw new HearsayError('ERR_HEARSAY_STORE_FULL', 'the store is full')
    }
  }),
  frozen: lasting((world, faulty) => world.pause(faulty, FAULT_MS)),
  blocked: lasting((world, faulty) => world.block(faulty, FAULT_MS)),
  // Each outage is a new fault, and can delay the others again.
  flapping(world, faulty) {
    const [downMs, upMs] = [world.between(300, 8_000), world.between(4_000, 10_000)]
    const outages: [number, number][] = []
    for (let at = 0; at < FAULT_MS; at += downMs + upMs) outages.push([at, at + downMs])
    for (const [at] of outages) world.at(at, () => world.cutOff(faulty, downMs))
    return outages
  },
}

/** Claims each job as it becomes due, and skips those that become due during a call. */
function claimJobs(world: FaultyWorld, member: Member, untilMs: number): void {
  const decisions: number[] = []
  world.decisions.set(member, decisions)
  const next = (): void => {
    if (world.time >= untilMs) return
    const job = Math.floor(world.time / JOB_INTERVAL_MS)
    void world.claim(member, `job ${job}`, { timeoutMs: 30_000 }).then((isDecided) => {
      if (isDecided) decisions.push(world.time)
      member.soon(JOB_INTERVAL_MS - (world.time % JOB_INTERVAL_MS) + world.upTo(5), next)
    })
  }
  member.soon(0, next)
}

/** The longest delay and the lowest rate per second, on a clock that stops during the excused periods. */
function measure(times: number[], excused: [number, number][]): { delayMs: number; rate: number } {
  const clock = (time: number): number =>
    excused.reduce((rest, [from, to]) => rest - Math.max(0, Math.min(time, to) - from), time)
  const end = clock(FAULT_MS)
  const successes = times.filter((time) => time > 0 && time <= FAULT_MS).map(clock)
  const delayMs = Math.max(...[...successes, end].map((time, i) => time - (successes[i - 1] ?? 0)))
  const counts: number[] = []
  for (let from = Math.min(SETTLED_AFTER_MS, end - WINDOW_MS); from + WINDOW_MS <= end; from += 1_000)
    counts.push(successes.filter((time) => time > from && time <= from + WINDOW_MS).length)
  return { delayMs, rate: (1_000 * Math.min(...counts)) / WINDOW_MS }
}

/** Starts the members, and picks the faulty one. Consecutive seeds make it the coordinator, a voter and a non-voter. */
async function settle(seed: number): Promise<{ world: FaultyWorld; faulty: Member }> {
  const world = new FaultyWorld(seed)
  Object.assign(world, { regions: new OneFarMember(), latencyMs: 1, needsQuorum: () => true })
  const role = seed % 3
  // In the model, all of three members vote.
  const count = role === 2 ? 5 : world.choose([3, 5])
  for (let n = 0; n < count; n++) world.start()
  world.at(1_000, () => void world.claim(world.members[0] as Member, 'first'))
  await world.run(5_000)
  const voters = world.locks.votersSeenBy(world.members[0] as Member).map(({ name }) => name)
  const roleOf = ({ name }: Member): number => (voters.includes(name) ? Math.min(voters.indexOf(name), 1) : 2)
  return { world, faulty: world.choose(world.members.filter((member) => roleOf(member) === role)) }
}

for (const [name, fault] of Object.entries(FAULTS)) {
  test.serial(`claims continue beside a ${name} member`, async (t) => {
    t.timeout(SEEDS * 10_000 + 60_000)
    const worst = { delayMs: 0, share: 1 }
    for (let seed = FROM; seed < FROM + SEEDS; seed++) {
      const { world, faulty } = await settle(seed)
      const faultAt = world.time + USUAL_MS + world.upTo(JOB_INTERVAL_MS)
      for (const member of world.members) claimJobs(world, member, faultAt + FAULT_MS)
      await world.run(faultAt - world.time)
      const excused = fault(world, faulty)
      await world.run(FAULT_MS + 5_000)

      for (const [key, winners] of world.trues) t.is(winners.length, 1, `seed ${seed}: '${key}'`)
      for (const member of world.members.filter((member) => member !== faulty)) {
        const times = (world.decisions.get(member) ?? []).map((time) => time - faultAt)
        const usual = (1_000 * times.filter((time) => time <= 0).length) / USUAL_MS
        t.true(usual > 3, `seed ${seed}: ${usual} claims a second without a fault`)
        // A far member takes part in each claim, so its round trips limit the rate.
        const expected = name === 'far' ? Math.min(usual, 1_000 / (CLAIM_TRIPS * FAR_ROUND_TRIP_MS)) : usual
        const { delayMs, rate } = measure(times, excused)
        t.true(delayMs <= DELAY_MAX_MS, `seed ${seed}: ${member.name} waited ${delayMs} ms`)
        t.true(
          rate >= expected / 2,
          `seed ${seed}: ${member.name} made ${rate} claims a second, not ${usual}`,
        )
        const actual = measure(times, [])
        worst.delayMs = Math.max(worst.delayMs, Math.round(actual.delayMs))
        worst.share = Math.min(worst.share, actual.rate / usual)
      }
      const lateJobs = [...world.trues.keys()].filter(
        (key) => Number(key.slice('job '.length)) * JOB_INTERVAL_MS > faultAt + SETTLED_AFTER_MS,
      )
      t.true(lateJobs.length >= 10, `seed ${seed}: only ${lateJobs.length} jobs had a winner`)
    }
    t.log(`longest delay ${worst.delayMs} ms, lowest rate ${Math.round(100 * worst.share)}%`)
  })
}
