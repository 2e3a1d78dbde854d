// An encrypted cluster that spans several regions, for the test and the benchmark.
import { randomBytes } from 'node:crypto'
import type { ClusterOptions } from '../../../ts/index.ts'
import { ask } from '../../support/member-process.mjs'
import { PORT } from '../netns/lab.mjs'
import { HostedMembers } from './hosted.ts'
import { addressOf, type Links, RegionNetwork } from './network.ts'
import { prioritize } from './priority.ts'

/** One process per region runs that region's members. Members are assigned to the regions in turn. */
export class Deployment extends HostedMembers {
  readonly #network = new RegionNetwork()

  /** Starts the members, and resolves when all are ready. The first member of each region is a seed. */
  async start(links: Links, membersPerRegion: number, options: ClusterOptions): Promise<void> {
    await this.#network.connect(links)
    const regions = [...links.delaysMs.keys()]
    await this.spawn(regions.map((i) => this.#network.launcher(i)))
    // Only now, because loading the modules at that priority would starve other tests.
    for (const { child } of this.processes) prioritize(child.pid)
    const common = {
      seeds: regions.map((i) => `${addressOf(i)}:${PORT}`),
      keys: [randomBytes(32)],
      ...options,
    }
    for (let port = PORT; port < PORT + membersPerRegion; port++) {
      const starts = this.processes.map((region, i) => {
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
    return member % this.processes.length
  }

  /** The bytes that have left any region so far, including all packet headers. */
  async crossedBytes(): Promise<number> {
    return (await ask<number>(this.processes, 'sentBytes')).reduce((sum, bytes) => sum + bytes)
  }

  override async stop(): Promise<void> {
    await super.stop()
    this.#network.close()
  }
}
