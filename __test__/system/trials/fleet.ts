// Starts and stops the application's processes, one in each slot.
import type { ChildProcess, SpawnOptions } from 'node:child_process'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import type { ClusterOptions } from '../../../ts/index.js'
import type { MemberCalls } from './app/member.js'
import { type Call, now, type Run, readJournal } from './history.js'
import type { Machines } from './machines.js'
import { slotsOf, type Topology } from './plan.js'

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

const KEY = Buffer.alloc(32, 7).toString('base64')

export class Fleet {
  readonly topology: Topology
  readonly runs: Run[] = []
  /** The running members by slot. */
  readonly members = new Map<number, Member>()
  /** The lowered limits and the flood with which the next member of a slot starts. */
  readonly limits = new Map<number, NonNullable<ClusterOptions['limits']>>()
  readonly floods = new Map<number, number>()
  readonly #machines: Machines
  readonly #program: string
  readonly #directory: string
  readonly #loaded = new Map<number, Process>()

  /** `program` is the bundled application. The journals go to `directory`. */
  constructor(topology: Topology, machines: Machines, program: string, directory: string) {
    this.topology = topology
    this.#machines = machines
    this.#program = program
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
      const line = [...this.#machines.launcher(slot), process.execPath, this.#program]
      // In a session of its own, a process gets its own share of the CPU, as in a container.
      loaded = new MemberProcess(`slot ${slot}`, line, {}, { stdio: ['ignore', 2, 2, 'ipc'], detached: true })
      this.#loaded.set(slot, loaded)
    }
    await loaded.call('loaded')
    return loaded
  }

  /** Resolves when the member has started. It may not be ready yet. */
  async start(slot: number): Promise<void> {
    const { topology } = this
    const process = await this.load(slot)
    this.#loaded.delete(slot)
    if (topology.newAddresses && slot >= topology.seeds) this.#machines.renumber(slot)
    const [id, end] = [`r${this.runs.length}`, Number.POSITIVE_INFINITY]
    const run: Run = { id, slot, start: now(), stoppedAt: end, end, fate: 'exited' }
    const name = topology.newAddresses ? `web-${slot}-${id}` : `web-${slot}`
    this.runs.push(run)
    void process.exited.then(() => {
      run.end = now()
      run.stoppedAt = Math.min(run.stoppedAt, run.end)
    })
    await process.call('start', id, join(this.#directory, id), topology, {
      name,
      bind: this.#machines.address(slot),
      seeds: slotsOf(topology)
        .slice(0, topology.seeds)
        .map((seed) => this.#machines.address(seed)),
      ...(topology.keys && { keys: [KEY] }),
      storage: topology.storage ? { path: join(this.#machines.disk(slot), 'state') } : undefined,
      limits: this.limits.get(slot),
    })
    this.members.set(slot, { name, run, process })
    const ready = async () => {
      await process.call('ready')
      run.readyAt = now()
      await process.call('flood', this.floods.get(slot) ?? 0)
    }
    // A member that never becomes ready fails the recovery check.
    ready().catch(() => {})
  }

  async stop(slot: number, fate: 'left' | 'killed' | 'finished'): Promise<void> {
    const { run, process } = this.at(slot)
    this.members.delete(slot)
    if (run.end < Number.POSITIVE_INFINITY) return
    Object.assign(run, { fate, stoppedAt: now() })
    if (fate === 'left') await process.call('leave')
    await process.kill()
  }

  /** Kills all processes, and returns their calls in the order of their start. */
  async finish(): Promise<Call[]> {
    await Promise.all([...this.members.keys()].map((slot) => this.stop(slot, 'finished')))
    await Promise.all([...this.#loaded.values()].map((process) => process.kill()))
    return this.runs
      .filter(({ id }) => existsSync(join(this.#directory, id)))
      .flatMap((run) => readJournal(join(this.#directory, run.id), run))
      .sort((a, b) => a.start - b.start)
  }
}
