// The network, disks, memory limits, clocks and hosts of a run. Each pod is a network namespace. All mounts are
// private to the sandbox of the run.
import { randomUUID } from 'node:crypto'
import { mkdirSync, readdirSync, renameSync, rmSync, statfsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { delayLinks } from '../netns/delayed-links.ts'
import { DNS_ADDRESS, DnsServer } from './dns.ts'
import { podOf, podsOf, slotsOf, type Topology } from './topology.ts'

export interface Lab {
  connect(machines: Record<string, Record<string, string[]>>): void
  ip(name: string, command: string): void
  run(name: string, line: string[], input?: string): void
  launcher(name: string): string[]
  filter(name: string, ...rules: string[]): void
}
export const { Lab } = (await import('../netns/lab.mjs' as string)) as { Lab: new () => Lab }
const { sh } = (await import('../netns/namespaces.mjs' as string)) as { sh(line: string[]): void }
const { wallClock } = (await import('./wall-clock.mjs' as string)) as {
  wallClock(directory: string): { env: object; setAhead(pid: number, seconds: number): void } | undefined
}

export const PORT = 7946
const DISK_BYTES = 2 ** 30
const MEMORY_BYTES = 2 ** 31
/** Shows a process the boot ID of its host, and a directory in place of its control group. */
const CONTAINER =
  'mount --bind "$0" /proc/sys/kernel/random/boot_id && mount --bind "$1" /sys/fs/cgroup && shift && exec "$@"'

const machine = (pod: number): string => `m${pod}`
const macOf = (pod: number): string => `02:00:00:00:00:${pod + 10}`

export class Machines {
  readonly #lab = new Lab()
  readonly #topology: Topology
  readonly #directory: string
  /** The last byte of each pod's address. */
  readonly #addresses: number[]
  readonly #rules = new Set<Map<number, string>>()
  /** The environment that sets the wall clock, by host. */
  readonly #clocks = new Map<number, object>()
  #dns: DnsServer | undefined
  /** The processes that forward packets between the hosts. */
  linkPids: number[] = []

  constructor(topology: Topology, directory: string) {
    this.#topology = topology
    this.#directory = directory
    this.#addresses = podsOf(topology).map(() => 1)
  }

  /** Creates the machines. */
  async build(): Promise<void> {
    const topology = this.#topology
    const pods = podsOf(topology)
    const hasDns = topology.seedsBy !== 'address'
    // DNS has its own network, because a resolver is near its clients and on their side of a partition.
    const networks = (pod: number) => ({
      lan: [`${this.#ip(pod)}/16`],
      ...(hasDns && { dns: [`10.8.0.${pod + 1}/24`] }),
    })
    this.#lab.connect(Object.fromEntries(pods.map((pod) => [machine(pod), networks(pod)])))
    for (const slot of slotsOf(topology)) {
      mkdirSync(join(this.#cgroup(slot), 'memory'), { recursive: true })
      this.#writeCgroup(slot, ['memory.max', 'memory/memory.limit_in_bytes'], MEMORY_BYTES)
      this.setMemoryFull(slot, false)
    }
    for (const pod of pods) {
      mkdirSync(this.disk(pod))
      sh(['mount', '-t', 'tmpfs', '-o', `size=${DISK_BYTES}`, 'tmpfs', this.disk(pod)])
      this.#newBootId(pod)
    }
    for (const [host, seconds] of topology.aheadS.entries()) if (seconds > 0) this.#setClock(host, seconds)
    if (topology.delaysMs.length > 0) {
      const hosts = topology.delaysMs.map((delayMs, host) => ({
        delayMs,
        jitterMs: 2,
        ports: pods.filter((pod) => topology.hosts[pod] === host).map((pod) => `${machine(pod)}-lan`),
      }))
      this.linkPids = (await delayLinks(this.#lab, 'lan', hosts, '/run')).map(({ pid }) => pid as number)
      for (const pod of pods) this.#lab.run(machine(pod), ['ip', 'link', 'set', 'lan', 'address', macOf(pod)])
      this.#fillArpTables()
    }
    if (hasDns) {
      this.#lab.ip('hub', `addr add ${DNS_ADDRESS}/24 dev dns`)
      this.#dns = new DnsServer(this.#lab.launcher('hub'))
      await this.#publishSeeds()
    }
  }

  address(slot: number): string {
    return `${this.#ip(slot)}:${PORT}`
  }

  disk(slot: number): string {
    return join(this.#directory, `disk-${podOf(this.#topology, slot)}`)
  }

  /** The environment variables of a process in this slot. */
  env(slot: number): object {
    return this.#clocks.get(this.#topology.hosts[slot] as number) ?? {}
  }

  /** The words to put before a command line so that it runs in this slot. */
  launcher(slot: number): string[] {
    return [
      ...this.#lab.launcher(machine(podOf(this.#topology, slot))),
      'sh',
      '-c',
      CONTAINER,
      this.#bootId(slot),
      this.#cgroup(slot),
    ]
  }

  /** Gives the pods new IP addresses. The old ones stay silent, like those of deleted pods. */
  async renumber(slots: number[]): Promise<void> {
    for (const pod of this.#podsOf(slots)) {
      this.#addresses[pod] = (this.#addresses[pod] as number) + 1
      this.#batch(pod, ['addr flush dev lan', `addr add ${this.#ip(pod)}/16 dev lan`])
    }
    this.#fillArpTables()
    await this.#publishSeeds()
  }

  /** Makes DNS stop answering, or answer again. */
  async setDnsDown(isDown: boolean): Promise<void> {
    await this.#dns?.setDown(isDown)
  }

  /** Drops all packets between the two groups. Returns a function that heals the network. */
  cut(someSlots: number[], otherSlots: number[]): () => void {
    const [some, others] = [this.#podsOf(someSlots), this.#podsOf(otherSlots)]
    const from = (pods: number[]) => `ip saddr { ${pods.map((pod) => `10.9.${pod}.0/24`)} } drop`
    return this.#addRules([
      ...some.map((pod) => [pod, from(others)] as const),
      ...others.map((pod) => [pod, from(some)] as const),
    ])
  }

  /** Drops this share of the packets that other pods send to the slots. Returns a function that heals the network. */
  lose(slots: number[], percent: number): () => void {
    return this.#addRules(
      this.#podsOf(slots).map((pod) => [pod, `iifname lan numgen random mod 100 < ${percent} drop`] as const),
    )
  }

  /** Disconnects the slots of some hosts. Returns a function that boots the hosts again. */
  powerOff(slots: number[]): () => void {
    const pods = this.#podsOf(slots)
    for (const pod of pods) this.#lab.ip(machine(pod), 'link set lan down')
    for (const pod of pods) this.#newBootId(pod)
    return () => {
      for (const pod of pods) this.#lab.ip(machine(pod), 'link set lan up')
      this.#fillArpTables()
    }
  }

  eraseDisks(slots: number[]): void {
    for (const pod of this.#podsOf(slots))
      for (const name of readdirSync(this.disk(pod))) rmSync(join(this.disk(pod), name), { recursive: true })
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
      for (const pod of rules.keys())
        this.#lab.filter(machine(pod), ...[...this.#rules].flatMap((each) => each.get(pod) ?? []))
    }
    this.#rules.add(rules)
    apply()
    return () => {
      this.#rules.delete(rules)
      apply()
    }
  }

  #podsOf(slots: number[]): number[] {
    return [...new Set(slots.map((slot) => podOf(this.#topology, slot)))]
  }

  #ip(slot: number): string {
    const pod = podOf(this.#topology, slot)
    return `10.9.${pod}.${this.#addresses[pod]}`
  }

  #batch(pod: number, commands: string[]): void {
    this.#lab.run(machine(pod), ['ip', '-batch', '-'], `${commands.join('\n')}\n`)
  }

  /** Between real regions, a router forwards packets without resolving addresses across the delay. */
  #fillArpTables(): void {
    if (this.#topology.delaysMs.length === 0) return
    const pods = podsOf(this.#topology)
    const entries = pods.map((pod) => `neigh replace ${this.#ip(pod)} lladdr ${macOf(pod)} dev lan`)
    for (const pod of pods) this.#batch(pod, entries)
  }

  async #publishSeeds(): Promise<void> {
    await this.#dns?.publish(Array.from({ length: this.#topology.seeds }, (_, pod) => this.#ip(pod)))
  }

  #setClock(host: number, aheadS: number): void {
    const directory = join(this.#directory, `clock-${host}`)
    mkdirSync(directory)
    const clock = wallClock(directory)
    if (clock === undefined) throw new Error('cannot compile wall-clock.c with cc')
    clock.setAhead(0, aheadS)
    this.#clocks.set(host, clock.env)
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
