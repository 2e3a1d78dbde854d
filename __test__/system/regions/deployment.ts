// An encrypted cluster that spans several regions, for the test and the benchmark.
import { randomBytes } from 'node:crypto'
import type { ClusterOptions } from '../../../ts/index.js'
import { bundle } from '../../support/bundle.js'
import { ask, MemberProcess } from '../../support/member-process.mjs'
import { PORT } from '../netns/lab.mjs'
import { addressOf, type Links, RegionNetwork } from './network.js'
import type { Calls } from './region.process.js'

type Result<N extends keyof Calls> = Awaited<ReturnType<Calls[N]>>

/** One process per region runs that region's members. Members are assigned to the regions in turn. */
export class Deployment {
  /** The indexes of all members. */
  readonly members: number[] = []
  readonly #network = new RegionNetwork()
  readonly #processes: MemberProcess[] = []

  /** Starts the members, and resolves when all are ready. The first member of each region is a seed. */
  async start(links: Links, membersPerRegion: number, options: ClusterOptions): Promise<void> {
    const script = await bundle(new URL('./region.process.ts', import.meta.url))
    await this.#network.connect(links)
    const regions = [...links.delaysMs.keys()]
    for (const i of regions)
      this.#processes.push(
        new MemberProcess(`region ${i}`, [...this.#network.launcher(i), process.execPath, script]),
      )
    await ask(this.#processes, 'loaded')
    const common = {
      seeds: regions.map((i) => `${addressOf(i)}:${PORT}`),
      keys: [randomBytes(32)],
      ...options,
    }
    for (let port = PORT; port < PORT + membersPerRegion; port++) {
      const starts = this.#processes.map((region, i) => {
        const index = this.members.length
        this.members.push(index)
        const own = { name: `m${index}`, bind: `${addressOf(i)}:${port}`, tags: { zone: `region-${i}` } }
        return region.call('start', index, { ...common, ...own })
      })
      await Promise.all(starts)
    }
    await this.all('ready', this.members.length)
  }

  regionOf(member: number): number {
    return member % this.#processes.length
  }

  /** Makes a call on one member. */
  on<N extends keyof Calls>(member: number, name: N, ...args: Parameters<Calls[N]>): Promise<Result<N>> {
    return (this.#processes[this.regionOf(member)] as MemberProcess).call('use', member, name, args)
  }

  /** Makes the same call on all members concurrently. */
  all<N extends keyof Calls>(name: N, ...args: Parameters<Calls[N]>): Promise<Result<N>[]> {
    return Promise.all(this.members.map((member) => this.on(member, name, ...args)))
  }

  /** The bytes that have left any region so far, including all packet headers. */
  async crossedBytes(): Promise<number> {
    return (await ask<number>(this.#processes, 'sentBytes')).reduce((sum, bytes) => sum + bytes)
  }

  async stop(): Promise<void> {
    await Promise.all(this.#processes.map((region) => region.kill()))
    this.#network.close()
  }
}
