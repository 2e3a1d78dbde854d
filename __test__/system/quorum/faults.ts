// Crashes, restarts and partitions of three hosts with two workers each, in a seeded order.
import { setTimeout as sleep } from 'node:timers/promises'
import { ask } from '../../support/member-process.mjs'
import { seeded } from '../../support/seeded.ts'
import { until } from '../../support/until.mjs'
import type { Deployment, Worker } from './deployment.ts'
import { now, type Span } from './history.ts'
import type { View } from './member.ts'
import type { Progress } from './workload.ts'

const PATIENCE_MS = 150_000

type Hosts = [number, number, number]

/** A deployment whose workers run the workload, and the random choices of its faults. */
export class Stage {
  readonly deployment: Deployment
  readonly unsaved: Span[] = []
  readonly #file: string
  readonly #random: () => number

  constructor(deployment: Deployment, file: string, seed: number) {
    this.deployment = deployment
    this.#file = file
    this.#random = seeded(seed)
  }

  shuffled<T>(items: readonly T[]): T[] {
    const ranked = items.map((item) => ({ item, rank: this.#random() }))
    return ranked.sort((a, b) => a.rank - b.rank).map(({ item }) => item)
  }

  /** The first one or two of these hosts. */
  oneOrTwo(hosts: number[]): number[] {
    return hosts.slice(0, this.#random() < 0.5 ? 1 : 2)
  }

  wait(leastMs: number, mostMs: number): Promise<void> {
    return sleep(leastMs + this.#random() * (mostMs - leastMs))
  }

  workersOn(hosts: number[]): Worker[] {
    return this.deployment.workers.filter(({ host }) => hosts.includes(host))
  }

  /** Starts one worker for each entry of `hosts`. */
  async startWorkers(hosts: number[]): Promise<void> {
    await ask(await this.deployment.start(hosts), 'work', this.#file)
  }

  startHosts(hosts: number[]): Promise<void> {
    return this.startWorkers([...hosts, ...hosts])
  }

  kill(hosts: number[]): Promise<void> {
    return this.#afterFlush(hosts, () => this.deployment.kill(this.workersOn(hosts)))
  }

  powerOff(hosts: number[]): Promise<void> {
    return this.#afterFlush(hosts, () => this.deployment.powerOff(hosts))
  }

  /** The hosts in a random order, except that the holder of the lock `leader` comes first. */
  async leaderFirst(): Promise<Hosts> {
    const { workers, hosts } = this.deployment
    const progress = await ask<Progress>(workers, 'progress')
    const leader = workers.find((_, index) => progress[index]?.isLeader)?.host
    return this.shuffled(hosts).sort((a, b) => Number(b === leader) - Number(a === leader)) as Hosts
  }

  /** Waits until every worker has got a lock and run an update that it called from now on. */
  async untilAllWork(): Promise<void> {
    const [since, { workers }] = [now(), this.deployment]
    const probe = async (): Promise<true | string> => {
      const progress = await ask<Progress>(workers, 'progress')
      const stuck = progress.findIndex(({ lockedAt, updatedAt }) => Math.min(lockedAt, updatedAt) < since)
      const worker = workers[stuck]
      if (worker === undefined) return true
      const call = (progress[stuck] as Progress).lockedAt < since ? 'lock' : 'update'
      return `no ${call} on ${worker.name}: ${JSON.stringify((await worker.call<View>('view')).problems)}`
    }
    await until('locks and updates on all workers', PATIENCE_MS, probe, 500)
  }

  /** An update that no disk has saved can be lost in a crash, so the checks must know which ones are saved. */
  async #afterFlush(hosts: number[], crash: () => Promise<void>): Promise<void> {
    const from = now()
    await ask(this.workersOn(hosts), 'flush')
    await crash()
    this.unsaved.push({ from, to: now() })
  }
}

/** Each fault gets the hosts with the leader's first. It returns once all workers run and are connected again. */
export const FAULTS: Record<string, (stage: Stage, hosts: Hosts) => Promise<void>> = {
  async 'workers are killed in turn'(stage, [leader, other]) {
    for (const worker of stage.shuffled(stage.workersOn([leader, other]))) {
      await stage.deployment.kill([worker])
      await stage.startWorkers([worker.host])
      await stage.wait(500, 2_000)
    }
  },

  async 'all workers are killed together'(stage, hosts) {
    await stage.kill(hosts)
    await stage.startHosts(hosts)
  },

  async 'hosts pause'(stage, hosts) {
    const paused = stage.workersOn(stage.oneOrTwo(hosts))
    for (const { child } of paused) child.kill('SIGSTOP')
    await stage.wait(2_000, 8_000)
    for (const { child } of paused) child.kill('SIGCONT')
  },

  async 'hosts are cut off'(stage, hosts) {
    const cut = stage.oneOrTwo(hosts)
    await stage.deployment.disconnect(cut)
    await stage.wait(3_000, 12_000)
    await stage.deployment.connect(cut)
  },

  // The leader's host sees the exits and continues alone. The other two must start no second group.
  async 'two hosts crash, and restart behind a partition'(stage, [leader, ...others]) {
    await stage.kill(others)
    await stage.wait(6_000, 9_000)
    await stage.deployment.disconnect([leader])
    await stage.startHosts(others)
    await stage.wait(14_000, 17_000)
    await stage.deployment.connect([leader])
  },

  async 'hosts restart during a partition'(stage, hosts) {
    const [alone, ...others] = stage.shuffled(hosts) as Hosts
    const restarted = stage.oneOrTwo(others)
    await stage.deployment.disconnect([alone])
    await stage.wait(0, 1_000)
    await stage.kill(restarted)
    await stage.startHosts(restarted)
    await stage.wait(2_000, 9_000)
    await stage.deployment.connect([alone])
  },

  async 'all hosts lose power, and boot one by one'(stage, hosts) {
    await stage.powerOff(hosts)
    for (const host of stage.shuffled(hosts)) {
      await stage.wait(0, 4_000)
      await stage.startHosts([host])
    }
  },
}
