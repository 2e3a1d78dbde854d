// Injects the faults of a plan, and logs when each began and was over.
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import type { DelayMeter } from './delays.ts'
import { recoveryMs } from './features.ts'
import { type Fleet, keyOf, type Member } from './fleet.ts'
import { groupBy, type Injected, now } from './history.ts'
import type { Machines } from './machines.ts'
import type { Episode, Fault } from './plan.ts'
import { siblingsOf, slotsOf, wholePods } from './topology.ts'

/** A condition outlasts the other faults by the recovery time and this time, to notice a feature that does not recover. */
const HOLD_MS = 9_000
/** The longest pause between two lookups of a member that is alone. */
const LOOKUP_MS = { address: 0, dns: 10_000, function: 30_000 }
/** The time between two rounds of a key rotation. */
const ROUND_MS = 1_500
/** The period of a container's CPU quota. */
const CPU_PERIOD_MS = 100
/** The room that a lowered limit leaves. */
const [ROOM_ENTRIES, ROOM_BYTES] = [1_500, 1_000_000]

type Undo = () => unknown

export class Nemesis {
  readonly log: Injected[] = []
  readonly #fleet: Fleet
  readonly #machines: Machines
  readonly #meter: DelayMeter
  readonly #directory: string
  readonly #paused = new Set<Member>()
  #rotations = 0

  /** `directory` takes the backups. */
  constructor(fleet: Fleet, machines: Machines, meter: DelayMeter, directory: string) {
    this.#directory = directory
    this.#fleet = fleet
    this.#machines = machines
    this.#meter = meter
  }

  /** Resolves when all faults of the episode are over, and all members are running again. */
  async play({ condition, event, interrupt }: Episode): Promise<void> {
    const events = async () => {
      if (event === undefined) return
      const { promise: turned, resolve: turn } = deferred()
      const second = async () => {
        if (interrupt === undefined) return
        await turned
        await sleep(interrupt.afterMs)
        await this.#logged(interrupt, () => this.#inject(interrupt, () => {}))
      }
      await Promise.all([this.#logged(event, () => this.#inject(event, turn)).then(turn), second()])
    }
    if (condition === undefined) return events()
    if (condition.kind === 'entries' || condition.kind === 'bytes') await this.#lowerLimit(condition)
    await this.#logged(condition, async () => {
      const undo = await this.#impose(condition)
      await sleep(3_000)
      await events()
      const holdMs = recoveryMs(this.#fleet.topology) + HOLD_MS
      await this.#meter.until(holdMs, async () => false, 2 * holdMs)
      await undo()
    })
  }

  /** The documented manual recovery: one `hearsay recover`, and the `force-leave` and `set` that members advise. */
  operate(): Promise<void> {
    return this.#logged({ kind: 'operator', slots: slotsOf(this.#fleet.topology) }, async () => {
      await this.#fleet.at(0).process.call('recoverQuorum')
      for (const { process } of this.#fleet.all) await process.call('giveUpDirectories')
      const updates = this.#fleet.calls().filter(({ op, result }) => op === 'update' && result !== undefined)
      for (const [key = '', calls] of groupBy(updates, ({ key }) => key)) {
        const failures = calls.slice(calls.findLastIndex(({ result }) => result === 'ok') + 1)
        if (failures.some(({ message }) => message?.includes('or set the key')))
          await this.#fleet.at(0).process.call('replaceLostValue', key)
      }
    })
  }

  async #logged(
    { kind, slots }: Pick<Injected, 'kind' | 'slots'>,
    act: () => Promise<unknown>,
  ): Promise<void> {
    const injected = { kind, slots, start: now(), end: Number.POSITIVE_INFINITY }
    this.log.push(injected)
    try {
      await act()
    } finally {
      injected.end = now()
    }
  }

  /** Calls `starting` when it starts a member. */
  async #inject(fault: Fault, starting: () => void): Promise<void> {
    const { kind, slots, ms = 0 } = fault
    const first = slots[0] as number
    if (kind === 'rolling') return this.#roll(fault, starting)
    if (kind === 'block') return this.#fleet.at(first).process.call('block', ms)
    if (kind === 'pause') {
      const member = this.#fleet.at(first)
      this.#paused.add(member)
      member.process.child.kill('SIGSTOP')
      await sleep(ms)
      this.#paused.delete(member)
      member.process.child.kill('SIGCONT')
    } else if (kind === 'partition') {
      const others = slotsOf(this.#fleet.topology).filter((slot) => !slots.includes(slot))
      const heal = this.#machines.cut(slots, others)
      await sleep(ms)
      heal()
    } else await this.#restart(fault, starting)
  }

  async #restart(fault: Fault, starting: () => void): Promise<void> {
    const { kind, slots, order = slots, ms = 0, gapMs = 0, graceful, votersFirst } = fault
    const fleet = this.#fleet
    const voters = votersFirst ? await this.#voters() : undefined
    const staggered = (all: number[], gap: number, act: (slot: number) => Promise<unknown>) => {
      const turnOf = (slot: number, n: number) => (voters === undefined ? n : voters.includes(slot) ? 0 : 1)
      return Promise.all(all.map((slot, n) => sleep(turnOf(slot, n) * gap).then(() => act(slot))))
    }
    const boot = kind === 'host' || kind === 'lost' ? this.#machines.powerOff(slots) : undefined
    await staggered(slots, gapMs, (slot) => fleet.stop(slot, graceful ? 'left' : 'killed'))
    if (kind === 'lost') {
      // The replacements run on new hosts, which have the boot IDs that `powerOff` has drawn.
      this.#machines.eraseDisks(slots)
      for (const slot of slots) fleet.erased.add(slot)
    }
    this.#upgrade(fault)
    await Promise.all([sleep(ms), ...slots.map((slot) => fleet.load(slot))])
    boot?.()
    await fleet.move(slots)
    await staggered(order, kind === 'all' ? gapMs : 0, (slot) => fleet.start(slot).then(starting))
  }

  async #voters(): Promise<number[]> {
    const names = await this.#fleet.at(0).process.call('voters')
    return this.#fleet.all.filter(({ name }) => names.includes(name)).map(({ run }) => run.slot)
  }

  /** Only whole pods are upgraded, because the workers of a pod share one installation. */
  #upgrade({ slots, upgrades }: Omit<Fault, 'kind'>): void {
    if (!upgrades) return
    const { topology, older } = this.#fleet
    for (const slot of slots)
      if (siblingsOf(topology, slot).every((other) => slots.includes(other))) older.delete(slot)
  }

  /** Replaces one member at a time. Like a rolling update, it waits for each new member, but not forever. */
  async #roll(fault: Omit<Fault, 'kind'>, starting = () => {}): Promise<void> {
    const { slots, graceful, gapMs = 1_000 } = fault
    const fleet = this.#fleet
    this.#upgrade(fault)
    for (const slot of slots) {
      await fleet.load(slot)
      await fleet.stop(slot, graceful ? 'left' : 'killed')
      await sleep(500)
      await fleet.move([slot])
      await fleet.start(slot)
      starting()
      const { run, process } = fleet.at(slot)
      const hasJoined = async () => {
        if (run.readyAt === undefined) return false
        const { members, view } = await process.call('status', [])
        return (
          members.length === fleet.topology.hosts.length &&
          view?.present?.split(',').length === members.length
        )
      }
      await this.#meter.until(recoveryMs(fleet.topology) / 2, hasJoined)
      await sleep(gapMs)
    }
  }

  /** Limits are options, so lowering one takes a rolling update. */
  async #lowerLimit({ kind, slots }: Fault): Promise<void> {
    const { bytes, entries } = await this.#fleet.at(0).process.call('usage')
    const limits =
      kind === 'bytes' ? { storeBytesMax: bytes + ROOM_BYTES } : { entriesMax: entries + ROOM_ENTRIES }
    for (const slot of slots) this.#fleet.limits.set(slot, limits)
    await this.#reconfigure(slots)
  }

  #reconfigure(slots: number[]): Promise<void> {
    return this.#logged({ kind: 'reconfigure', slots }, () => this.#roll({ slots, graceful: true }))
  }

  async #impose({ kind, slots, amount = 0 }: Fault): Promise<Undo> {
    const [fleet, machines] = [this.#fleet, this.#machines]
    const first = slots[0] as number
    const writer = (fleet.all.find(({ run }) => !slots.includes(run.slot)) ?? fleet.at(first)).process
    const free = () => Promise.all(fleet.all.map(({ process }) => process.call('free')))
    switch (kind) {
      case 'link':
        return machines.cut(
          [first],
          slots.filter((slot) => !wholePods(fleet.topology, [first]).includes(slot)),
        )
      case 'dns':
        await machines.setDnsDown(true)
        return async () => {
          await machines.setDnsDown(false)
          const haveMet = async () =>
            (await Promise.all(fleet.all.map(({ process }) => process.call('size')))).every(
              (size) => size >= slots.length,
            )
          await this.#meter.until(LOOKUP_MS[fleet.topology.seedsBy], haveMet)
        }
      case 'rotation':
        return repeat(() => this.#rotateKeys())
      case 'backup':
        return this.#backUp()
      case 'loss':
        return machines.lose(slots, amount)
      case 'cpu':
        return this.#throttle(first, amount)
      case 'flood': {
        const flood = (rate: number) => {
          fleet.floods.set(first, rate)
          return fleet.at(first).process.call('flood', rate)
        }
        await flood(amount)
        return () => flood(0)
      }
      case 'quota':
        await writer.call('exceedQuota')
        return free
      case 'memory':
        for (const slot of slots) machines.setMemoryFull(slot, true)
        await writer.call('fill', 20, 100_000)
        return () => {
          for (const slot of slots) machines.setMemoryFull(slot, false)
          return free()
        }
      case 'disk':
        for (const slot of slots) machines.setDiskFree(slot, 14_000_000)
        await writer.call('fill', 140, 100_000)
        return () => {
          for (const slot of slots) machines.setDiskFree(slot)
          return free()
        }
      default:
        await (kind === 'bytes'
          ? writer.call('fill', 2_000, 1_000)
          : writer.call('fill', 2 * ROOM_ENTRIES, 1))
        return async () => {
          await free()
          fleet.limits.clear()
          await this.#reconfigure(slots)
        }
    }
  }

  /** Replaces the encryption key in three rounds. */
  async #rotateKeys(): Promise<void> {
    const [old, fresh] = [keyOf(this.#rotations), keyOf(++this.#rotations)]
    for (const keys of [[old, fresh], [fresh, old], [fresh]]) {
      await this.#fleet.rotateKeys(keys)
      await sleep(ROUND_MS)
    }
  }

  /** Takes a backup and then damages some data. Returns a function that restores that data on another member. */
  async #backUp(): Promise<Undo> {
    const name = `backup-${this.log.length}`
    const file = join(this.#directory, name)
    const upgraded = () => this.#fleet.all.filter(({ run }) => !run.isOlder)
    const hasBackup = await upgraded().at(0)?.process.call('backUp', name, file)
    return async () => {
      if (!hasBackup) return
      await upgraded().at(-1)?.process.call('restore', name, file)
      await Promise.all(this.#fleet.all.map(({ process }) => process.call('readArchive', name)))
    }
  }

  /** Lets a process run for only a part of each period, as a container's CPU quota does. */
  #throttle(slot: number, percent: number): Undo {
    return repeat(async () => {
      const member = this.#fleet.members.get(slot)
      member?.process.child.kill('SIGSTOP')
      await sleep((CPU_PERIOD_MS * (100 - percent)) / 100)
      if (member !== undefined && !this.#paused.has(member)) member.process.child.kill('SIGCONT')
      await sleep((CPU_PERIOD_MS * percent) / 100)
    })
  }
}

/** Calls `act` again and again. The returned function stops that, and resolves when the last call has finished. */
function repeat(act: () => Promise<void>): Undo {
  let isOver = false
  const cycle = async () => {
    while (!isOver) await act()
  }
  const cycling = cycle()
  return () => {
    isOver = true
    return cycling
  }
}

function deferred(): { promise: Promise<void>; resolve: () => void } {
  let resolve = () => {}
  const promise = new Promise<void>((settle) => {
    resolve = settle
  })
  return { promise, resolve }
}
