// The machines of one row: network namespaces, each with its own view of DNS.
import { randomBytes } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import { ask, MemberProcess } from '../../support/member-process.mjs'
import { Lab } from '../trials/machines.ts'
import type { Start } from './table.ts'

export const SEEDS = [1, 2, 3]
/** Wins the lock and the claim before the others restart. */
export const HOLDER = 4
export const MEMBER = 5
const ALL = [...SEEDS, HOLDER, MEMBER]
const WITH_DNS = 'mount --bind "$0" /etc/hosts && mount --bind /run/resolv.conf /etc/resolv.conf && exec "$@"'
const newKeys = (): string[] => [randomBytes(32).toString('base64')]

export class Machines {
  readonly #lab = new Lab()
  readonly #row: Start
  readonly #program: string
  readonly #keys = { right: newKeys(), wrong: newKeys() }
  readonly #moved = new Set<number>()
  readonly #workers = new Map<number, MemberProcess[]>()
  #faulty: number | undefined

  constructor(row: Start, program: string) {
    this.#row = row
    this.#program = program
    this.#lab.connect(Object.fromEntries(ALL.map((n) => [`m${n}`, { lan: [`${this.#ip(n)}/16`] }])))
    writeFileSync('/run/resolv.conf', 'nameserver 127.0.0.1\n')
    this.#publishSeeds()
  }

  workers(machines: number[]): MemberProcess[] {
    return machines.flatMap((n) => this.#workers.get(n) ?? [])
  }

  /** Starts the processes without their members, so that the members can then start together. */
  async boot(machines: number[]): Promise<void> {
    for (const n of machines) {
      const launcher = [...this.#lab.launcher(`m${n}`), 'sh', '-c', WITH_DNS, `/run/hosts-${n}`]
      const spawn = () => new MemberProcess(`m${n}`, [...launcher, process.execPath, this.#program])
      this.#workers.set(n, Array.from({ length: n === HOLDER ? 1 : this.#row.workers }, spawn))
    }
    await ask(this.workers(machines), 'loaded')
  }

  async start(n: number): Promise<void> {
    const addresses = SEEDS.map((seed) => `${this.#ip(seed)}:7946`)
    await ask(this.workers([n]), 'start', {
      name: `m${n}`,
      bind: '0.0.0.0:7946',
      seeds: { addresses, dns: ['seeds.internal:7946'], function: undefined }[this.#row.seeds],
      keys: this.#has(n, 'key') ? this.#keys.wrong : this.#keys.right,
      storage: this.#row.storage ? { path: `/run/disk-${n}` } : undefined,
    })
  }

  async stop(machines: number[]): Promise<void> {
    await ask(this.workers(machines), 'leave')
    await Promise.all(this.workers(machines).map((worker) => worker.kill()))
  }

  /** Gives a machine a new IP address, unless the configuration lists its address. */
  move(n: number): void {
    if (this.#row.seeds === 'addresses' && SEEDS.includes(n)) return
    this.#moved.add(n)
    this.#lab.ip(`m${n}`, 'addr flush dev lan')
    this.#lab.ip(`m${n}`, `addr add ${this.#ip(n)}/16 dev lan`)
  }

  /** Turns the row's fault on or off for one machine, and publishes the seeds' current addresses. */
  setFault(n: number, isOn: boolean): void {
    this.#faulty = isOn ? n : undefined
    if (this.#row.fault === 'network')
      this.#lab.ip('hub', `link set m${n}-lan ${isOn ? 'nomaster' : 'master lan'}`)
    this.#publishSeeds()
  }

  #publishSeeds(): void {
    const records = SEEDS.map((seed) => `${this.#ip(seed)} seeds.internal\n`).join('')
    for (const n of ALL)
      writeFileSync(`/run/hosts-${n}`, `127.0.0.1 localhost\n${this.#has(n, 'dns') ? '' : records}`)
  }

  #has(n: number, fault: Start['fault']): boolean {
    return this.#faulty === n && this.#row.fault === fault
  }

  #ip(n: number): string {
    return `10.9.${n}.${this.#moved.has(n) ? 2 : 1}`
  }
}
