import { Fallbacks } from '../../ts/common/fallbacks.ts'
import type { RoundTrips } from '../../ts/common/round-trips.ts'
import {
  type ClaimCall,
  type ClaimRequest,
  Claims,
  type Verdict,
} from '../../ts/coordination/claim/claims.ts'
import { ClaimPermits } from '../../ts/coordination/claim/permits.ts'
import { QuorumClaim, type QuorumHost } from '../../ts/coordination/claim/quorum.ts'
import { ClaimVoters } from '../../ts/coordination/claim/voters.ts'
import { PeerView } from '../../ts/members/peer-view.ts'
import { Scheduler } from '../support/scheduler.ts'
import { BlockReports } from './block-reports.ts'
import { LockModel } from './claim-lock-model.ts'
import { Regions } from './regions.ts'

/** Longest time for which a member waits to meet its seeds (C0). */
const MEET_MAX_MS = 5_250
/** A report of a blocked event loop expires unless it is repeated (E3). */
const REPORT_TTL_MS = 5_000
/** Shared, because the timer of every request rejects, even after the answer, and stack traces are costly. */
const GONE = new Error('gone')

function hash(text: string): number {
  let sum = 2166136261
  for (let i = 0; i < text.length; i++) sum = Math.imul(sum ^ text.charCodeAt(i), 16777619)
  sum = Math.imul(sum ^ (sum >>> 15), 0x2c1b3c6d)
  return (sum ^ (sum >>> 13)) >>> 0
}

interface Entry {
  id: string | undefined
  version: number
  /** When its lifetime ends. */
  until: number
}

export class Member implements QuorumHost {
  readonly claims = new Claims(this)
  readonly fallbacks = new Fallbacks()
  readonly limitReached = (): void => {}
  readonly roundTrips: RoundTrips
  readonly reports = new BlockReports()
  /** When each peer's last report arrived. */
  readonly #reportedAt = new Map<string, number>()
  readonly #peers: PeerView
  readonly #voters: ClaimVoters
  /** When this member last learned of a new member. */
  #joinedAt = 0
  readonly view = new Set<Member>()
  readonly state = new Map<string, Entry>()
  readonly waits = new Map<Member, Set<() => void>>()
  /** Members that this one knows to have left, and those that it takes for dead. */
  readonly gone = new Map<string, 'left' | 'dead'>()
  /** Its claims that are under way, of which several may be for one key. */
  readonly claimed = new Set<{ readonly key: string }>()
  isRunning = true
  /** Only its event loop stands still. */
  isBlocked = false
  hasCrashed = false
  /** Nothing passes between it and the others. */
  isCutOff = false
  /** What happens to it while it stands still, in order. */
  #waiting: (() => void)[] | undefined
  #stoodAt = 0
  /** When it has worked off the messages that it has got. */
  #freeAt = 0
  /** For how long it has stood still. */
  stoodFor = 0
  readonly world: World
  readonly name: string
  readonly order: number
  /** Members that start on different sides first form different clusters. */
  readonly side: number
  readonly #startedAt: number
  #hasMet = false

  constructor(world: World, name: string, side: number) {
    this.world = world
    this.name = name
    this.side = side
    this.#startedAt = world.time
    this.order = world.members.length
    this.view.add(this)
    this.roundTrips = world.regions.measuredBy(name, () => [...this.view].map((other) => other.name))
    const probe = (name: string): Promise<boolean> => this.#probe(name)
    this.#peers = new PeerView({
      roundTrips: this.roundTrips,
      now: this.now,
      later: this.later,
      readInput: () => this.wait(0),
      check: () => this.reports.version,
      read: () => this.reports.read(),
      addFeatures: () => {},
      probe,
      probeDirectly: probe,
    })
    const names = (): string[] => [...this.view].sort((a, b) => a.order - b.order).map(({ name }) => name)
    this.#voters = new ClaimVoters(
      {
        owners: (key, count) =>
          names()
            .map((name) => ({ name, place: hash(key + name) }))
            .sort((a, b) => a.place - b.place)
            .slice(0, count)
            .map(({ name }) => name),
        byAge: names,
        sinceJoinMs: () => world.time - this.#joinedAt,
      },
      this.#peers,
    )
  }

  /** Something happens to this member, after a pause if it stands still. */
  soon(ms: number, act: () => void): void {
    this.world.at(ms, () => this.turn(act))
  }

  /** It learns of another member. The event loop is not needed for that. */
  learn(act: () => void): void {
    if (this.isBlocked) act()
    else this.turn(act)
  }

  turn(act: () => void): void {
    if (this.#waiting !== undefined) this.#waiting.push(act)
    else if (this.isRunning) act()
  }

  /** It works off a message, after those that came before. */
  work(act: () => void): void {
    const { time, workMs } = this.world
    this.#freeAt = Math.max(this.#freeAt, time) + workMs
    if (workMs === 0) this.turn(act)
    else this.soon(this.#freeAt - time, act)
  }

  get isPaused(): boolean {
    return this.#waiting !== undefined
  }

  pause(): void {
    if (this.#waiting === undefined) this.#stoodAt = this.world.time
    this.#waiting ??= []
  }

  resume(): void {
    const waited = this.#waiting ?? []
    if (this.#waiting !== undefined) this.stoodFor += this.world.time - this.#stoodAt
    this.#waiting = undefined
    for (const act of waited) this.world.at(0, () => this.turn(act))
  }

  now = (): number => this.world.time
  wait = (ms: number): Promise<void> => new Promise((resolve) => this.soon(ms, resolve))
  size = (): number => this.#answering().length
  later = (ms: number, act: () => void): (() => void) => {
    let wanted = true
    this.soon(ms, () => wanted && act())
    return () => {
      wanted = false
    }
  }
  async #probe(name: string): Promise<boolean> {
    const asked = { ask: 'wants', key: '', id: `${this.name} /0` } as const
    const until = this.world.time + 5_000
    const answer = await this.#send(name, asked, 5_000).catch(() => undefined)
    return answer !== undefined || this.world.time < until
  }
  #answering(): Member[] {
    return [...this.view].filter(({ name }) => !this.#peers.probes.has(name))
  }
  isLiving = (name: string): boolean => this.#answering().some((other) => other.name === name)
  fate = (name: string): 'left' | 'dead' | undefined =>
    this.isLiving(name) ? undefined : (this.gone.get(name) ?? 'dead')
  agrees = (key: string, owners: readonly string[]): boolean => this.#voters.agrees(key, owners)
  oldest = (): string[] => this.#voters.oldest()
  owners = (key: string, count: number): string[] => this.#voters.owners(key, count)
  silent = (): number => this.#peers.probes.size + this.#peers.reports().size
  doubt = (name: string): void => this.#peers.probe(name)
  ping = (): void => this.turn(() => this.#peers.handlePing())
  replicated = async (key: string, timeoutMs: number): Promise<boolean> => {
    const until = this.world.time + timeoutMs
    while (this.world.time < until && [...this.view].some((other) => other.read(key) === undefined))
      await this.wait(10)
    return this.world.time < until
  }
  lock: QuorumHost['lock'] = (key, wait) => this.world.locks.acquire(this, key, wait)
  lockVoters: QuorumHost['lockVoters'] = () => this.world.locks.votersSeenBy(this)
  lockPermits = new ClaimPermits((ms, act) => this.later(ms, act))
  lockDelayed = (): void => {}
  isReportedBlocked = (name: string): boolean => this.#peers.reports().has(name)
  read = (key: string): string | undefined => {
    const entry = this.state.get(key)
    return entry === undefined || entry.until <= this.world.time ? undefined : entry.id
  }

  receiveReport(name: string, phase: number, seen: number): void {
    const { world } = this
    const receivedAt = world.time
    this.reports.receive(name, phase, seen)
    this.#reportedAt.set(name, receivedAt)
    world.at(REPORT_TTL_MS, () => {
      if (this.#reportedAt.get(name) !== receivedAt) return
      this.reports.expire(name)
      this.ping()
    })
  }

  hasMet(): boolean {
    const { members, seeds, time } = this.world
    const isKnown = (seed: Member): boolean => this.view.has(seed) || !seed.isRunning
    this.#hasMet ||= members.slice(0, seeds).every(isKnown) || time >= this.#startedAt + MEET_MAX_MS
    return this.#hasMet
  }

  merge(key: string, entry: Entry): void {
    if (entry.version <= (this.state.get(key)?.version ?? 0)) return
    this.state.set(key, entry)
    if (!this.world.passesOn) return
    for (const other of this.world.members) {
      this.world.carry(this.world.upTo(500), this, other, () => this.isRunning && other.merge(key, entry))
    }
  }

  write = (key: string, id: string, ttlMs: number): void => {
    const entry = { id, version: ++this.world.versions, until: this.world.time + ttlMs }
    this.state.set(key, entry)
    for (const other of this.world.members) {
      this.world.carry(this.world.upTo(500), this, other, () => {
        // A leave ends when all writes have spread. Of a crashed member's last ones half have left it.
        if (other !== this && !(this.hasCrashed && entry.version % 2 === 1)) other.merge(key, entry)
      })
    }
  }

  /**
   * A message takes up to 20 ms each way. Who asks a member that is gone hears of it when it leaves the view.
   */
  request = (name: string, asked: ClaimRequest, timeoutMs: number): Promise<Verdict> =>
    this.#peers.probes.until(name, this.#send(name, asked, timeoutMs))

  #send = (name: string, asked: ClaimRequest, timeoutMs: number): Promise<Verdict> =>
    new Promise((resolve, reject) => {
      const { world } = this
      const to = [...this.view].find((other) => other.name === name)
      if (to === undefined) return reject(new Error('unknown'))
      const waits = this.waits.get(to) ?? new Set()
      this.waits.set(to, waits)
      const gone = (): void => reject(GONE)
      waits.add(gone)
      this.soon(timeoutMs, gone)
      const answer = (verdict: Verdict): void => {
        if (!to.isRunning) return
        world.carry(world.upTo(world.latencyMs), to, this, () =>
          this.work(() => {
            waits.delete(gone)
            resolve(verdict)
          }),
        )
      }
      world.carry(world.upTo(world.latencyMs), this, to, () =>
        to.work(() => void to.claims.answer(asked).then(answer)),
      )
    })

  /** Sees a member, which takes the place of an earlier one of its name. */
  meet(member: Member): void {
    for (const other of this.view) if (other !== member && other.name === member.name) this.forget(other)
    if (member.isRunning && !this.view.has(member)) this.#joinedAt = this.world.time
    if (member.isRunning) this.view.add(member)
  }

  forget(member: Member, as: 'left' | 'dead' = 'dead'): void {
    this.view.delete(member)
    this.reports.forget(member.name)
    this.gone.set(member.name, as)
    for (const gone of this.waits.get(member) ?? []) gone()
    this.waits.delete(member)
  }
}

/**
 * Members that join, leave, stand still and crash, hear of each other late, and claim keys, in virtual time.
 */
export class World extends Scheduler {
  readonly members: Member[] = []
  readonly locks = new LockModel(this)
  /** Whether a member's claims need the quorum. Otherwise they have `minMembers`, 1 unless a call sets it. */
  needsQuorum: (member: Member) => boolean = () => false
  readonly trues = new Map<string, string[]>()
  readonly falses = new Map<string, number>()
  readonly failed: unknown[] = []
  /** How long a message between members takes at most. */
  latencyMs = 20
  /** How long a report of a blocked event loop, or its withdrawal, takes at most. */
  staleReportMs = 700
  /** Adds the delay between regions. Set it before the first member starts. */
  regions = new Regions()
  /** How long a member works on each message. */
  workMs = 0
  /** Members bring others what they have heard, not only what they wrote. */
  passesOn = false
  /** So many of the first members are the seeds of all. */
  seeds = 0
  /** When members of different sides begin to find each other. */
  meetsAt = 0
  /** Called when a member has got a key. */
  granted: (member: Member, key: string) => void = () => {}
  /** Keys that may have no winner: a claimant crashed, or a split cut it off from a blocked voter (C10). */
  readonly lost = new Set<string>()
  /** The longest time that a claim took, without that for which its own member stood still. */
  longest = 0
  versions = 0
  #hasSplit = false

  /** What one member sends to another arrives after a cut between them ends. */
  carry(ms: number, from: Member, to: Member, act: () => void): void {
    this.at(ms + this.regions.delayMs(from.name, to.name), () => {
      if (from.isCutOff !== to.isCutOff) this.carry(100, from, to, act)
      else act()
    })
  }

  get running(): Member[] {
    return this.members.filter((member) => member.isRunning)
  }

  start(name = `m${this.members.length}`, side = 0): Member {
    const { running } = this
    const member = new Member(this, name, side)
    this.members.push(member)
    // It has the view and state of one member, and hears of the rest later, as they of it.
    const seeds = running.filter((other) => !other.isPaused && other.side === side)
    const seed = seeds[Math.floor(this.upTo(seeds.length))]
    for (const other of seed?.view ?? []) if (other.isRunning) member.meet(other)
    for (const [key, entry] of seed?.state ?? []) member.merge(key, entry)
    seed?.meet(member)
    for (const other of running) {
      if (other.side === side) this.#meet(other, member)
      else this.at(Math.max(0, this.meetsAt - this.time), () => this.#meet(other, member))
    }
    return member
  }

  /** Two members see each other soon, and what the other one holds. */
  #meet(one: Member, two: Member): void {
    this.carry(this.upTo(300), one, two, () => {
      for (const [from, to] of [
        [one, two],
        [two, one],
      ] as const) {
        for (const [key, entry] of from.state) to.merge(key, entry)
        to.learn(() => from.isRunning && to.meet(from))
      }
    })
  }

  /** The event loop of a member stands still, and the others see that it lives. */
  block(member: Member | undefined, ms: number): void {
    if (member === undefined || !member.isRunning || member.isPaused) return
    member.pause()
    member.isBlocked = true
    for (let at = 900 + this.upTo(900); at < ms; at += 1_500)
      this.at(at, () => {
        member.reports.block()
        this.#report(member)
      })
    this.at(ms, () => {
      member.isBlocked = false
      const wasReported = member.reports.resume()
      member.resume()
      member.ping()
      if (wasReported) this.#report(member)
    })
  }

  /** Sends the state of a member's event loop to its peers. One message in five needs a slow retry. */
  #report(from: Member): void {
    const status = from.reports.status
    for (const to of from.isRunning ? from.view : []) {
      if (to === from) continue
      const seen = to.reports.status
      this.carry(this.upTo(this.upTo(5) < 1 ? this.staleReportMs : this.latencyMs), from, to, () => {
        if (to.view.has(from)) to.receiveReport(from.name, status, seen)
        to.ping()
      })
    }
  }

  /**
   * A member or its event loop stands still. If that takes longer than 4 to 6 s, the others take it for dead
   * until it is back.
   */
  pause(member: Member | undefined, ms: number): void {
    if (member === undefined || !member.isRunning || member.isPaused) return
    member.pause()
    const dead = this.members.filter((other) => {
      const after = 4_000 + this.upTo(2_000)
      const notices = other !== member && after < ms
      if (notices) this.at(after, () => other.learn(() => other.forget(member)))
      return notices
    })
    this.at(ms, () => {
      member.resume()
      for (const other of dead) if (other.isRunning) this.#meet(other, member)
    })
  }

  /** Splits some members from the rest. */
  split(side: readonly Member[], ms: number): void {
    this.#hasSplit = true
    for (const member of side) this.cutOff(member, ms, side)
  }

  /**
   * A member is cut off from all but its `side`. After 4 to 6 s it and the others take each other for dead,
   * until the cut ends.
   */
  cutOff(member: Member | undefined, ms: number, side: readonly Member[] = []): void {
    if (member === undefined || !member.isRunning || member.isCutOff) return
    member.isCutOff = true
    const others = this.running.filter((other) => other !== member && !side.includes(other))
    for (const other of others) {
      for (const [from, to] of [
        [member, other],
        [other, member],
      ] as const) {
        const after = 4_000 + this.upTo(2_000)
        if (after < ms) this.at(after, () => from.learn(() => from.forget(to)))
      }
    }
    this.at(ms, () => {
      member.isCutOff = false
      for (const other of others) if (other.isRunning && member.isRunning) this.#meet(other, member)
    })
  }

  /** The others notice a crash after 4 to 6 s, and that a member left after up to 300 ms. */
  end(index: number, crash: boolean): void {
    const member = this.members[index]
    if (member === undefined || !member.isRunning || this.running.length < 3) return
    if (!crash) member.claims.leave()
    member.isRunning = false
    member.hasCrashed = crash
    if (crash) for (const { key } of member.claimed) this.lost.add(key)
    for (const other of this.members) {
      const after = crash ? 4_000 + this.upTo(2_000) : this.upTo(300)
      this.at(after + this.regions.delayMs(member.name, other.name), () =>
        other.learn(() => other.forget(member, crash ? 'dead' : 'left')),
      )
    }
  }

  /** Records the outcome, and resolves with whether the call was decided. */
  async claim(member: Member, key: string, options: Partial<ClaimCall> = {}): Promise<boolean> {
    if (!member.isRunning || member.isPaused) return false
    const claimed = { key }
    member.claimed.add(claimed)
    const began = this.time - member.stoodFor
    const call = { ttlMs: 3_600_000, minMembers: 1, timeoutMs: 60_000, signal: undefined, ...options }
    const ended = (): void => {
      member.claimed.delete(claimed)
      this.longest = Math.max(this.longest, this.time - member.stoodFor - began)
    }
    const decided = this.needsQuorum(member)
      ? new QuorumClaim(member, member.claims, key, call).decide()
      : member.claims.claim(key, call)
    return decided.then(
      (is) => {
        ended()
        if (is) this.trues.set(key, [...(this.trues.get(key) ?? []), member.name])
        if (is) this.granted(member, key)
        else this.falses.set(key, (this.falses.get(key) ?? 0) + 1)
        return true
      },
      (error) => {
        ended()
        if (this.#hasSplit && /its key stays taken/.test(error.message)) this.lost.add(key)
        // It has left, or its caller did not want to wait longer.
        else if (member.isRunning && options.timeoutMs === undefined) this.failed.push(error)
        return false
      },
    )
  }
}

/** What may happen in a random history. */
export interface Faults {
  joins?: boolean
  pauses?: boolean
  /** Event loops are blocked for up to half a minute. */
  blocks?: boolean
  /** One member is cut off. */
  cuts?: boolean
  /** The network splits into two sides of any size. */
  splits?: boolean
  minMembers?: number
  /** Which members' claims need the quorum. By default, none. */
  needsQuorum?: (member: Member) => boolean
}

/**
 * Several members claim the same keys, again and again, while members join, leave, crash, start again under
 * their names and stand still, mostly at that very moment. Some claimants give up early.
 */
export async function history(
  seed: number,
  { joins, pauses, blocks, cuts, splits, minMembers = 1, needsQuorum }: Faults,
  regions = new Regions(),
): Promise<World> {
  const world = new World(seed)
  world.regions = regions
  if (needsQuorum) world.needsQuorum = needsQuorum
  const first = joins || splits ? 2 + Math.floor(world.upTo(splits ? 7 : 5)) : 5
  const pick = (): Member | undefined => world.running[Math.floor(world.upTo(world.running.length))]
  for (let n = 0; n < first; n++) world.at(world.upTo(100), () => world.start())
  const faults: (() => void)[] = []
  if (joins) {
    faults.push(
      () => {
        for (let n = world.upTo(4); n > 0; n--) world.start()
      },
      () => world.end(world.members.indexOf(pick() as Member), false),
      () => world.end(world.members.indexOf(pick() as Member), true),
      () => {
        const member = pick() as Member
        world.end(world.members.indexOf(member), world.upTo(2) < 1)
        world.at(world.upTo(500), () => {
          if (!world.running.some(({ name }) => name === member.name)) world.start(member.name)
        })
      },
    )
  }
  if (pauses) {
    faults.push(
      () => world.pause(pick(), world.upTo(12_000)),
      () => {
        for (let n = world.upTo(3); n > 0; n--) world.pause(pick(), world.upTo(1_500))
      },
    )
  }
  if (blocks) faults.push(() => world.block(pick(), world.upTo(30_000)))
  if (cuts) {
    faults.push(() => {
      if (!world.members.some((member) => member.isCutOff)) world.cutOff(pick(), 1_000 + world.upTo(12_000))
    })
  }
  if (splits) {
    faults.push(() => {
      const side = world.running.filter(() => world.upTo(2) < 1)
      if (!world.members.some((member) => member.isCutOff)) world.split(side, 1_000 + world.upTo(20_000))
    })
  }
  const claimAll = (key: string, within: number): void => {
    for (const member of world.members) {
      const options =
        world.upTo(8) < 1
          ? { minMembers, timeoutMs: Math.ceil(world.upTo(60 + 3 * regions.farthestMs)) }
          : { minMembers }
      world.at(world.upTo(within), () => world.claim(member, key, options))
    }
  }
  for (const key of KEYS) {
    const at = 1_000 + world.upTo(12_000)
    world.at(at, () => claimAll(key, 100))
    for (let n = 0; n < 2; n++) {
      world.at(
        at + world.upTo(150 + 4 * regions.farthestMs) - 20,
        faults[Math.floor(world.upTo(faults.length))] as () => void,
      )
    }
    world.at(at + world.upTo(12_000), () => claimAll(key, 1_000))
    world.at(60_000, () => {
      for (const member of world.members) world.claim(member, key, { minMembers })
    })
  }
  await world.run()
  return world
}

/**
 * Members start at about the same time, form two or three clusters, each around a seed, and meet within 4 s.
 * Each claims the keys as soon as it runs, or while they meet. Some give up before.
 */
export async function meeting(seed: number, regions = new Regions()): Promise<World> {
  const world = new World(seed)
  world.regions = regions
  const sides = 2 + Math.floor(world.upTo(2))
  const count = sides + Math.floor(world.upTo(6))
  world.seeds = world.upTo(2) < 1 ? sides : count
  world.meetsAt = world.upTo(world.upTo(2) < 1 ? 300 : 3_700)
  // In half of the histories a round trip is over before any timer.
  if (world.upTo(2) < 1) world.latencyMs = 0.1
  let startsAt = 0
  for (let n = 0; n < count; n++) {
    startsAt += world.upTo(40)
    world.at(startsAt, () => {
      const member = world.start(`m${n}`, n < sides ? n : Math.floor(world.upTo(sides)))
      for (const [k, key] of KEYS.entries()) {
        const options = n > 0 && world.upTo(4) < 1 ? { timeoutMs: Math.ceil(world.upTo(1_000)) } : {}
        world.at(k * world.upTo(world.meetsAt / 4), () => world.claim(member, key, options))
      }
    })
  }
  await world.run()
  return world
}

/** The keys of {@link history} and {@link meeting}. */
export const KEYS = ['job 0', 'job 1', 'job 2', 'job 3', 'job 4', 'job 5']
