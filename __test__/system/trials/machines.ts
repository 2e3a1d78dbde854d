// The network, disks, memory limits and hosts of a run. Each slot is a network namespace. All mounts are
// private to the sandbox of the run.
import { randomUUID } from 'node:crypto'
import { mkdirSync, renameSync, statfsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { slotsOf, type Topology } from './plan.js'

export interface Lab {
  connect(machines: Record<string, { lan: string[] }>): void
  ip(name: string, command: string): void
  launcher(name: string): string[]
  filter(name: string, ...rules: string[]): void
}
export const { Lab } = (await import('../netns/lab.mjs' as string)) as { Lab: new () => Lab }
const { sh } = (await import('../netns/namespaces.mjs' as string)) as { sh(line: string[]): void }

const PORT = 7946
const DISK_BYTES = 2 ** 30
const MEMORY_BYTES = 2 ** 31
/** Shows a process the boot ID of its host, and a directory in place of its control group. */
const CONTAINER =
  'mount --bind "$0" /proc/sys/kernel/random/boot_id && mount --bind "$1" /sys/fs/cgroup && shift && exec "$@"'

const machine = (slot: number): string => `m${slot}`

export class Machines {
  readonly #lab = new Lab()
  readonly #topology: Topology
  readonly #directory: string
  /** The last byte of each slot's address. */
  readonly #addresses: number[]
  readonly #rules = new Set<Map<number, string>>()

  constructor(topology: Topology, directory: string) {
    this.#topology = topology
    this.#directory = directory
    const slots = slotsOf(topology)
    this.#addresses = slots.map(() => 1)
    this.#lab.connect(
      Object.fromEntries(slots.map((slot) => [machine(slot), { lan: [`${this.#ip(slot)}/16`] }])),
    )
    for (const slot of slots) {
      mkdirSync(join(this.#cgroup(slot), 'memory'), { recursive: true })
      this.#writeCgroup(slot, ['memory.max', 'memory/memory.limit_in_bytes'], MEMORY_BYTES)
      this.setMemoryFull(slot, false)
      mkdirSync(this.disk(slot))
      sh(['mount', '-t', 'tmpfs', '-o', `size=${DISK_BYTES}`, 'tmpfs', this.disk(slot)])
      this.#newBootId(slot)
    }
  }

  address(slot: number): string {
    return `${this.#ip(slot)}:${PORT}`
  }

  disk(slot: number): string {
    return join(this.#directory, `disk-${slot}`)
  }

  /** The words to put before a command line so that it runs in this slot. */
  launcher(slot: number): string[] {
    return [
      ...this.#lab.launcher(machine(slot)),
      'sh',
      '-c',
      CONTAINER,
      this.#bootId(slot),
      this.#cgroup(slot),
    ]
  }

  /** Gives the slot a new IP address. The old one stays silent, like that of a deleted pod. */
  renumber(slot: number): void {
    this.#lab.ip(machine(slot), 'addr flush dev lan')
    this.#addresses[slot] = (this.#addresses[slot] as number) + 1
    this.#lab.ip(machine(slot), `addr add ${this.#ip(slot)}/16 dev lan`)
  }

  /** Drops all packets between the two groups. Returns a function that heals the network. */
  cut(some: number[], others: number[]): () => void {
    const from = (slots: number[]) => `ip saddr { ${slots.map((slot) => `10.9.${slot}.0/24`)} } drop`
    return this.#addRules([
      ...some.map((slot) => [slot, from(others)] as const),
      ...others.map((slot) => [slot, from(some)] as const),
    ])
  }

  /** Drops this share of the packets that arrive at the slots. Returns a function that heals the network. */
  lose(slots: number[], percent: number): () => void {
    return this.#addRules(slots.map((slot) => [slot, `numgen random mod 100 < ${percent} drop`] as const))
  }

  /** Disconnects the slots of a host. Returns a function that boots the host again. */
  powerOff(slots: number[]): () => void {
    for (const slot of slots) this.#lab.ip(machine(slot), 'link set lan down')
    for (const slot of slots) this.#newBootId(slot)
    return () => {
      for (const slot of slots) this.#lab.ip(machine(slot), 'link set lan up')
    }
  }

  /** Makes the container look as if something else had used up its memory. */
  setMemoryFull(slot: number, isFull: boolean): void {
    const used = isFull ? MEMORY_BYTES - 1e6 : MEMORY_BYTES / 4
    this.#writeCgroup(slot, ['memory.current', 'memory/memory.usage_in_bytes'], used)
  }

  /** Shrinks the disk until so many bytes are free. Without a number, it gets its full size again. */
  setDiskFree(slot: number, bytes?: number): void {
    const { blocks, bfree, bsize } = statfsSync(this.disk(slot))
    const size = bytes === undefined ? DISK_BYTES : (blocks - bfree) * bsize + bytes
    sh([
      'mount',
      '-t',
      'tmpfs',
      '--options-mode',
      'ignore',
      '-o',
      `remount,size=${size}`,
      'tmpfs',
      this.disk(slot),
    ])
  }

  #addRules(entries: (readonly [number, string])[]): () => void {
    const rules = new Map(entries)
    const apply = () => {
      for (const slot of rules.keys())
        this.#lab.filter(machine(slot), ...[...this.#rules].flatMap((each) => each.get(slot) ?? []))
    }
    this.#rules.add(rules)
    apply()
    return () => {
      this.#rules.delete(rules)
      apply()
    }
  }

  #ip(slot: number): string {
    return `10.9.${slot}.${this.#addresses[slot]}`
  }

  #bootId(slot: number): string {
    return join(this.#directory, `boot-${this.#topology.hosts[slot]}`)
  }

  #newBootId(slot: number): void {
    writeFileSync(this.#bootId(slot), `${randomUUID()}\n`)
  }

  #cgroup(slot: number): string {
    return join(this.#directory, `cgroup-${slot}`)
  }

  /** Writes the files of both cgroup versions, each in one step. */
  #writeCgroup(slot: number, names: string[], bytes: number): void {
    const next = join(this.#cgroup(slot), 'next')
    for (const name of names) {
      writeFileSync(next, String(bytes))
      renameSync(next, join(this.#cgroup(slot), name))
    }
  }
}
