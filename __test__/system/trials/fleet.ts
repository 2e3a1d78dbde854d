// Starts and stops the application's processes, one in each slot.
import type { ChildProcess, SpawnOptions } from 'node:child_process'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import type { ClusterOptions } from '../../../ts/index.ts'
import type { MemberCalls } from './app/member.ts'
import { DNS_ADDRESS, SEEDS_NAME } from './dns.ts'
import { type Call, now, type Run, readJournal } from './history.ts'
import { type Machines, PORT } from './machines.ts'
import type { Programs } from './sandbox.ts'
import { isSeed, podOf, roundTripMs, siblingsOf, type Topology, zoneOf } from './topology.ts'

interface Process {
  child: ChildProcess
  exited: Promise<unknown>
  call<Name extends keyof MemberCalls>(
    name: Name,
    ...args: Parameters<MemberCalls[Name]>
  ): Promise<Awaited<ReturnType<MemberCalls[Name]>>>
  kill(): Promise<void>
}
const { MemberProcess } = (await import('../../support/member-process.mjs' as string)) as {
  MemberProcess: new (name: string, line: string[], env: object, options: SpawnOptions) => Process
}

export interface Member {
  name: string
  run: Run
  process: Process
}

/** The key with this number. */
export const keyOf = (n: number): string => Buffer.from(`key ${n}`.padEnd(32)).toString('base64')

/** Other members need these round trips to find the ports of an exited process closed. */
const EXIT_CHECK_TRIPS = 5

export class Fleet {
  readonly topology: Topology
  readonly runs: Run[] = []
  /** The running members by slot. */
  readonly members = new Map<number, Member>()
  /** The lowered limits and the flood with which the next member of a slot starts. */
  readonly limits = new Map<number, NonNullable<ClusterOptions['limits']>>()
  readonly floods = new Map<number, number>()
  /** The slots whose next member runs the previous release. */
  readonly older: Set<number>
  /** The slots whose disk was erased since their last member started. */
  readonly erased = new Set<number>()
  readonly #machines: Machines
  readonly #programs: Programs
  readonly #directory: string
  readonly #loaded = new Map<number, Process>()
  /** The processes whose member is starting, running or leaving, and the outcome of that start. */
  readonly #started = new Map<Process, Promise<unknown>>()
  #keys = [keyOf(0)]

  /** The journals go to `directory`. */
  constructor(topology: Topology, machines: Machines, programs: Programs, directory: string) {
    this.topology = topology
    this.older = new Set(topology.older)
    this.#machines = machines
    this.#programs = programs
    this.#directory = directory
  }

  get all(): Member[] {
    return [...this.members.values()]
  }

  /** The member of a slot that must be running. */
  at(slot: number): Member {
    const member = this.members.get(slot)
    if (member === undefined) throw new Error(`no member is running in slot ${slot}`)
    return member
  }

  /**
   * Starts the next process of a slot without its member, so that members can start together on a busy
   * machine.
   */
  async load(slot: number): Promise<Process> {
    let loaded = this.#loaded.get(slot)
    if (loaded === undefined) {
      const program = this.older.has(slot) ? this.#programs.previous : this.#programs.current
      if (program === undefined)
        throw new Error('the plan has older members, but no previous release is installed')
      const line = [
        ...this.#machines.launcher(slot),
        process.execPath,
        program,
        JSON.stringify(this.topology),
      ]
      // In a session of its own, a process gets its own share of the CPU, as in a container.
      loaded = new MemberProcess(`slot ${slot}`, line, this.#machines.env(slot), {
        stdio: ['ignore', 2, 2, 'ipc'],
        detached: true,
      })
      this.#loaded.set(slot, loaded)
    }
    await loaded.call('loaded')
    return loaded
  }

  /** Gives new addresses to those pods of these slots that get one at a restart, and in which no member runs. */
  async move(slots: number[]): Promise<void> {
    const { topology } = this
    const inPod = (slot: number) =>
      this.runs.filter((run) => podOf(topology, run.slot) === podOf(topology, slot))
    const isMoving = (slot: number) =>
      topology.newAddresses &&
      (topology.seedsBy !== 'address' || !isSeed(topology, slot)) &&
      inPod(slot).every(({ end }) => end < Number.POSITIVE_INFINITY)
    const exitedAt = Math.max(
      0,
      ...slots
        .filter(isMoving)
        .flatMap(inPod)
        .map(({ end }) => end),
    )
    await sleep(Math.max(0, exitedAt + EXIT_CHECK_TRIPS * roundTripMs(topology) - now()))
    if (slots.some(isMoving)) await this.#machines.renumber(slots.filter(isMoving))
  }

  /** One round of a key rotation: changes the configuration, and resolves when every member has these keys. */
  async rotateKeys(keys: string[]): Promise<void> {
    this.#keys = keys
    await Promise.all(
      [...this.#started].map(([process, started]) =>
        // The call fails only if the process exits meanwhile. The member records its own errors.
        started.then(() => process.call('rotateKeys', keys)).catch(() => {}),
      ),
    )
  }

  /** Resolves when the member has started. It may not be ready yet. */
  async start(slot: number): Promise<void> {
    const { topology } = this
    const process = await this.load(slot)
    this.#loaded.delete(slot)
    const [id, end] = [`r${this.runs.length}`, Number.POSITIVE_INFINITY]
    const run: Run = {
      id,
      slot,
      start: now(),
      stoppedAt: end,
      end,
      fate: 'exited',
      isOlder: this.older.has(slot),
    }
    const previous = this.runs.findLast((other) => other.slot === slot)
    this.runs.push(run)
    void process.exited.then(() => {
      run.end = now()
      run.stoppedAt = Math.min(run.stoppedAt, run.end)
      this.#started.delete(process)
    })
    const lookup =
      topology.seedsBy === 'function' ? { server: DNS_ADDRESS, name: SEEDS_NAME, port: PORT } : undefined
    const started = process.call('start', id, join(this.#directory, id), this.#optionsOf(run), lookup)
    this.#started.set(process, started)
    const self = await started
    run.memberId = self.id
    // Workers take whichever directory of their path is free.
    const hasStayed = (sibling: number) =>
      this.runs.some(
        (other) =>
          other.slot === sibling && other.start < (previous?.stoppedAt ?? 0) && other.stoppedAt > now(),
      )
    run.hasOtherDisk = this.erased.delete(slot) || !siblingsOf(topology, slot).every(hasStayed)
    this.members.set(slot, { name: self.name, run, process })
    const ready = async () => {
      await process.call('ready')
      run.readyAt = now()
      await process.call('flood', this.floods.get(slot) ?? 0)
    }
    // A member that never becomes ready fails the recovery check.
    ready().catch(() => {})
  }

  #optionsOf({ id, slot }: Run): ClusterOptions {
    const { topology } = this
    const [pod, zone] = [podOf(topology, slot), zoneOf(topology, slot)]
    const addresses = Array.from({ length: topology.seeds }, (_, seed) => this.#machines.address(seed))
    // Release 0.1 rejects the opt-out, and needs none.
    const noKeys = this.older.has(slot) ? undefined : ['none']
    return {
      name: topology.newAddresses ? `web-${pod}-${id}` : `web-${pod}`,
      bind: this.#machines.address(slot),
      seeds: topology.seedsBy === 'address' ? addresses : [`${SEEDS_NAME}:${PORT}`],
      profile: topology.profile,
      tags: zone === undefined ? {} : { zone: `zone-${zone}` },
      keys: topology.keys ? this.#keys : noKeys,
      storage: topology.storage ? { path: join(this.#machines.disk(slot), 'state') } : undefined,
      limits: this.limits.get(slot),
    }
  }

  async stop(slot: number, fate: 'left' | 'killed' | 'finished'): Promise<void> {
    const { run, process } = this.at(slot)
    this.members.delete(slot)
    if (run.end < Number.POSITIVE_INFINITY) return
    Object.assign(run, { fate, stoppedAt: now() })
    if (fate === 'left') await process.call('leave')
    await process.kill()
  }

  /** Kills all processes. */
  async finish(): Promise<void> {
    await Promise.all([...this.members.keys()].map((slot) => this.stop(slot, 'finished')))
    for (const run of this.runs)
      if (run.end === Number.POSITIVE_INFINITY) Object.assign(run, { fate: 'killed', stoppedAt: now() })
    await Promise.all([...this.#loaded.values(), ...this.#started.keys()].map((process) => process.kill()))
  }

  /** The calls of all processes so far, in the order of their start. */
  calls(): Call[] {
    return this.runs
      .filter(({ id }) => existsSync(join(this.#directory, id)))
      .flatMap((run) => readJournal(join(this.#directory, run.id), run))
      .sort((a, b) => a.start - b.start)
  }
}
