// A cluster with one process in each namespace, on a network with a firewall on each host. Hosts and members are called by their numbers.
import { setTimeout as sleep } from 'node:timers/promises'
import { ask } from '../../support/member-process.mjs'
import { check, sum, until } from '../../support/until.mjs'
import { Lab, PORT } from './lab.mjs'

/** IPv4 and UDP headers. */
const DATAGRAM_OVERHEAD = 28
/** Within half a minute after a heal, traffic must fall to this multiple of the traffic before the partition. */
const IDLE_AGAIN = 1.5
const IDLE_WITHIN_MS = 30_000

export const range = (from, to) => Array.from({ length: to - from }, (_, i) => from + i)

export class Cluster extends Lab {
  constructor(count, { profile, idleMs }) {
    super()
    this.count = count
    this.profile = profile
    this.idleMs = idleMs
    this.ips = range(0, count).map((index) => `10.77.0.${index + 1}`)
    this.connect(Object.fromEntries(this.ips.map((ip, index) => [`m${index}`, { eth0: [`${ip}/16`] }])))
  }

  add(index, options = {}) {
    const seeds = [0, 1, 2].filter((seed) => seed !== index).map((seed) => `${this.ips[seed]}:${PORT}`)
    const bind = `${this.ips[index]}:${PORT}`
    return this.start(`m${index}`, seeds, { cluster: 'netns', bind, profile: this.profile, ...options })
  }

  member(index) {
    return this.members.get(`m${index}`)
  }

  /** Calls a function of all running members. */
  ask(...call) {
    return ask([...this.members.values()], ...call)
  }

  /** Waits until all running members know each other and have equal Merkle roots. */
  async whole(what, timeoutMs = 60_000) {
    const expected = [...this.members.keys()].sort().join()
    const names = (view) =>
      view.members
        .filter((m) => m.liveness === 'alive')
        .map((m) => m.name)
        .sort()
        .join()
    const start = performance.now()
    const viewsMs = await until(`${what}: equal views`, timeoutMs, async () => {
      const differs = (await this.ask('view')).find((view) => names(view) !== expected)
      return differs === undefined || `one view has ${names(differs)}`
    })
    await until(`${what}: equal roots`, timeoutMs, async () => {
      const views = await this.ask('view')
      return views.every((view) => view.root === views[0].root && view.keys === views[0].keys)
    })
    return { viewsMs, rootsMs: Math.round(performance.now() - start) }
  }

  /** The deaths that the members were told of since their events were read last. */
  async deaths() {
    const seen = await this.ask('seen')
    return seen.flatMap(({ members }) => members).filter(({ type }) => type === 'memberDied')
  }

  /** Measures for a while how many bytes a member sends per second, headers included. */
  async rate() {
    const before = await this.ask('idle')
    await sleep(this.idleMs)
    const after = await this.ask('idle')
    const rates = after.map((now, i) => {
      const bytes = now.bytes - before[i].bytes + DATAGRAM_OVERHEAD * (now.datagrams - before[i].datagrams)
      return (bytes / (now.at - before[i].at)) * 1000
    })
    return sum(rates) / rates.length
  }

  /** Waits until traffic is about as low as `before`. Returns the ms since `healed`. */
  async idleAgain(before, healed) {
    for (;;) {
      const rate = await this.rate()
      const ms = Math.round(performance.now() - healed - this.idleMs)
      if (rate <= IDLE_AGAIN * before)
        return { idleAgainMs: Math.max(0, ms), bytesPerSecond: Math.round(rate) }
      check(ms <= IDLE_WITHIN_MS, `traffic is ${Math.round(rate)} B/s, it was ${Math.round(before)}`)
    }
  }

  write(index, keys) {
    const entries = keys.map((key) => [key, `m${index} wrote this value ${'x'.repeat(60)}`])
    return this.member(index).call('set', entries)
  }

  /** Ends the process of a member and waits for that. `how`: `kill`, `term`, `leave` or `stop`. */
  async end(index, how) {
    const member = this.member(index)
    if (how === 'kill') await member.kill()
    else if (how === 'term') {
      member.child.kill('SIGTERM')
      await member.exited
    } else {
      await member.call(how)
      await member.end()
    }
  }

  /** Applies these verdicts of the firewall to all packets from the hosts `from` to the hosts `at`. The other direction does not change. */
  block(from, at, ...verdicts) {
    const source = `ip saddr { ${from.map((index) => this.ips[index]).join(', ')} }`
    for (const index of at) this.filter(`m${index}`, ...verdicts.map((verdict) => `${source} ${verdict}`))
  }

  /** Loses each packet that arrives at any host with this probability, of streams as well as datagrams. */
  lose(probability) {
    const rule = `numgen random mod 100 < ${Math.round(probability * 100)} drop`
    for (const index of this.ips.keys()) this.filter(`m${index}`, rule)
  }

  /** Gives a host another address. */
  move(index) {
    const from = this.ips[index]
    const to = from.replace(/\d+(?=\.\d+$)/, (third) => Number(third) + 1)
    this.ip(`m${index}`, `addr del ${from}/16 dev eth0`)
    this.ip(`m${index}`, `addr add ${to}/16 dev eth0`)
    this.ips[index] = to
  }
}
