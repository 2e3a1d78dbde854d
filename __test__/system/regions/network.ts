// Regions with real delay, jitter and packet loss between them. Each region is a network namespace.
import { type ChildProcess, spawnSync } from 'node:child_process'
import { existsSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { delayLinks } from '../netns/delayed-links.ts'
import { Lab, obstacle as namespaceObstacle } from '../netns/lab.mjs'
import { prioritize } from './priority.ts'

export interface Links {
  /** Each region's one-way delay to a central switch. A round trip is twice the sum of two delays. */
  delaysMs: readonly number[]
  /** Each of these delays varies by up to this time, which also reorders packets. */
  jitterMs: number
  /** Packet loss in each direction between two regions. */
  lossPercent: number
}

/** Why regions cannot be created on this machine; undefined if they can. */
export function obstacle(): string | undefined {
  for (const program of ['vde_switch', 'wirefilter']) {
    if (spawnSync(program, ['--help']).error !== undefined)
      return `${program} is missing (Debian packages vde-switch and vde-wirefilter)`
  }
  return existsSync('/dev/net/tun') ? namespaceObstacle() : '/dev/net/tun is missing'
}

export const addressOf = (region: number): string => `10.9.0.${region + 1}`
const macOf = (region: number): string => `02:00:00:00:00:0${region + 1}`

export class RegionNetwork {
  readonly #lab = new Lab()
  readonly #directory = mkdtempSync(join(tmpdir(), 'hearsay-regions-'))
  readonly #programs: ChildProcess[] = []

  async connect({ delaysMs, jitterMs, lossPercent }: Links): Promise<void> {
    const lab = this.#lab
    const regions = [...delaysMs.keys()]
    process.once('exit', this.close)
    lab.connect(Object.fromEntries(regions.map((i) => [`r${i}`, { wan: [`${addressOf(i)}/24`] }])))
    // A packet between two regions crosses two links.
    const links = delaysMs.map((delayMs, i) => ({
      ports: [`r${i}-wan`],
      delayMs,
      jitterMs,
      lossPercent: lossPercent / 2,
    }))
    this.#programs.push(...(await delayLinks(lab, 'wan', links, this.#directory)))
    for (const { pid } of this.#programs) prioritize(pid)
    for (const i of regions) {
      // Static ARP entries, because a real router does not resolve addresses across the delay.
      lab.run(`r${i}`, ['ip', 'link', 'set', 'wan', 'address', macOf(i)])
      for (const j of regions.filter((other) => other !== i))
        lab.run(`r${i}`, ['ip', 'neigh', 'add', addressOf(j), 'lladdr', macOf(j), 'dev', 'wan'])
      // The usual default of Linux, whatever this machine uses.
      lab.ip(`r${i}`, 'route replace 10.9.0.0/24 dev wan congctl cubic')
    }
  }

  /** The words to put before a command line so that it runs in a region. */
  launcher(region: number): string[] {
    return this.#lab.launcher(`r${region}`)
  }

  readonly close = (): void => {
    process.off('exit', this.close)
    for (const program of this.#programs) program.kill('SIGKILL')
    this.#lab.drop()
    rmSync(this.#directory, { recursive: true, force: true })
  }
}
