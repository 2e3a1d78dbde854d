import type { CacheOptions } from '../../ts/cache/types.ts'
import { codeOf } from '../../ts/common/errors.ts'
import { type Host, World } from './cache-model.ts'
import { Regions } from './regions.ts'

const KEYS = 12
const TAGS = 3
/** Two of eight kinds of write. */
const SET = 1
const DELETE_PREFIX = 2
/** After a partition has healed, so long until every member has noticed it and told what it deleted. */
const HEALED_MS = 3_000
/** Every delete must have ended by then, even if several members in turn are blocked meanwhile. */
const DELETE_MS = 14_000
/** The round trips between regions that these two times grow by. */
const [HEALED_TRIPS, DELETE_TRIPS] = [9, 40]

/** What a history did, and what was wrong with it. */
export interface Verdict {
  reads: number
  deletes: number
  loads: number
  /** Old values, values of other keys, and calls that did not end. */
  wrong: string[]
}

/** What may happen besides reads and deletes. */
export type Trouble = 'join' | 'meet' | 'merge' | 'leave' | 'replace' | 'crash' | 'pause' | 'block' | 'cut'

/**
 * Reads, loads, deletes and sets at random, with this trouble, and checks the promise of the cache: a `get`
 * that begins after a delete has resolved never gives the old value, at any member that the deleting one can
 * reach.
 */
export async function check(
  seed: number,
  troubles: readonly Trouble[],
  options: CacheOptions = {},
  ms = 20_000,
  regions = new Regions(),
): Promise<Verdict> {
  const world = new World(seed)
  world.regions = regions
  const healedMs = HEALED_MS + HEALED_TRIPS * regions.farthestMs
  const wait = { timeoutMs: DELETE_MS + Math.ceil(DELETE_TRIPS * regions.farthestMs) }
  const verdict: Verdict = { reads: 0, deletes: 0, loads: 0, wrong: [] }
  const database = new Array<number>(KEYS).fill(0)
  /** The oldest version that each member may still give. */
  const floors = new Map<Host, number[]>()
  let floor = new Array<number>(KEYS).fill(0)
  let cuts = 0
  /**
   * While a partition heals, a member may get an old value from one that the deleting member does not see
   * yet.
   */
  let healing = { from: 0, to: 0 }
  const isHealing = (): boolean => world.time >= healing.from && world.time < healing.to
  /** Writes of each key under way, and keys that are being set. */
  const writing = new Array<number>(KEYS).fill(0)
  const setting = new Set<number>()
  const load = async (key: string, loading: { tags: string[] }): Promise<unknown> => {
    verdict.loads++
    const id = Number(key)
    loading.tags.push(`t${id % TAGS}`)
    const version = database[id]
    await new Promise<void>((resolve) =>
      world.at(world.pick(4) === 0 ? world.between(0, 60) : world.between(0, 8), resolve),
    )
    return { version, key }
  }
  const running = (): Host[] => world.hosts.filter((host) => host.isRunning)
  const join = (): void => {
    floors.set(world.join({ ttlMs: 5_000, ...options }, load), [...floor])
  }
  /** Members that started alone or with few others. */
  const apart = new Set<Host>()
  /**
   * The members that this one does not see yet, as they or this one started apart. They are not held to what
   * it deletes.
   */
  const strangersOf = (host: Host): Set<Host> =>
    new Set(running().filter((other) => !host.view.has(other.name) && (apart.has(other) || apart.has(host))))
  const meet = (): void => {
    const host = world.startApart({ ttlMs: 5_000, ...options }, load, world.between(100, 3_000))
    apart.add(host)
    floors.set(host, [...floor])
  }
  /** Members that have started together, apart from the others, meet these. */
  const merge = (): void => {
    const [ms, mates] = [world.between(200, 3_000), [] as Host[]]
    for (let i = 2 + world.pick(4); i > 0; i--) {
      const host = world.startApart({ ttlMs: 5_000, ...options }, load, ms, mates)
      mates.push(host)
      apart.add(host)
      floors.set(host, [...floor])
    }
  }
  for (let i = 0; i < 5; i++) join()
  await world.run(500 + 4 * regions.farthestMs)
  const one = (): Host => running()[world.pick(running().length)] as Host
  // Calls take longer between regions. At the pace of a LAN, a delete would overtake every cached value.
  const pace = 1 + regions.farthestMs / 100
  const end = world.time + pace * ms
  const isWrong = (text: string): void => {
    verdict.wrong.push(`seed ${seed}, ${Math.round(world.time)} ms: ${text}`)
  }

  const read = (): void => {
    if (world.time > end) return
    world.at(pace * world.between(0, 16), read)
    const [host, id] = [one(), world.pick(KEYS)]
    host.now(() => {
      const [least, cut, mayBeOld] = [floors.get(host)?.[id] ?? 0, cuts, isHealing()]
      host.cache.get(String(id)).then(
        (value) => {
          verdict.reads++
          const { version, key } = value as { version: number; key: string }
          if (key !== String(id)) isWrong(`${host.name} gives the value of ${key} for ${id}`)
          if (version < least && cut === cuts && !mayBeOld && !isHealing())
            isWrong(`${host.name} gives version ${version} of ${id} after ${least} was written`)
        },
        () => {},
      )
    })
  }
  const write = (): void => {
    if (world.time > end) return
    world.at(pace * world.between(5, 60), write)
    const [host, id, how] = [one(), world.pick(KEYS), world.pick(8)]
    host.now(() => {
      // Who sets a value while another one writes the same key decides which of them counts, as with any
      // store.
      if (setting.has(id) || (how === SET && (writing[id] ?? 0) > 0)) return
      const version = (database[id] ?? 0) + 1
      database[id] = version
      const { side, stops } = host
      const strangers = strangersOf(host)
      writing[id] = (writing[id] ?? 0) + 1
      if (how === SET) setting.add(id)
      const done =
        how === 0
          ? host.cache.deleteTag(`t${id % TAGS}`, wait)
          : how === SET
            ? host.cache.set(String(id), { version, key: String(id) }, { tags: [`t${id % TAGS}`], ...wait })
            : how === DELETE_PREFIX
              ? host.cache.deletePrefix(String(id).slice(0, 1), wait)
              : host.cache.delete(String(id), wait)
      const ended = (): void => {
        writing[id] = (writing[id] ?? 0) - 1
        if (how === SET) setting.delete(id)
      }
      done.finally(ended).then(
        () => {
          verdict.deletes++
          // Those who have started meanwhile.
          for (const stranger of strangersOf(host)) strangers.add(stranger)
          for (const [other, versions] of floors) {
            if (!isHealing() && !strangers.has(other) && other.side === side && host.side === side)
              versions[id] = Math.max(versions[id] ?? 0, version)
          }
          if (side === 0 && host.side === 0 && !isHealing() && (strangers.size === 0 || !apart.has(host)))
            floor[id] = Math.max(floor[id] ?? 0, version)
        },
        (error) => {
          if (codeOf(error) === 'ERR_HEARSAY_TIMEOUT' && host.stops === stops)
            isWrong(`a delete of ${host.name} did not end: ${error.message}`)
        },
      )
    })
  }
  const trouble = (): void => {
    if (world.time > end - 1_000 || troubles.length === 0) return
    world.at(pace * world.between(300, 2_500), trouble)
    const hosts = running()
    switch (troubles[world.pick(troubles.length)]) {
      case 'join':
        if (hosts.length < 8 && hosts.every(({ side }) => side === 0)) join()
        break
      case 'meet':
        if (hosts.length < 8) meet()
        break
      case 'merge':
        if (hosts.length < 8) merge()
        break
      case 'leave':
        if (hosts.length > 3) void one().leave()
        break
      case 'replace':
        // Several leave together, while their successors still greet the others.
        for (const host of hosts.filter(() => world.pick(2) === 0)) {
          if (hosts.length < 8) join()
          world.at(world.between(0, 10), () => void host.leave())
        }
        break
      case 'crash':
        if (hosts.length > 3) one().crash()
        break
      case 'pause':
        one().pause(world.between(100, 6_000))
        break
      case 'block':
        one().block(world.pick(3) === 0 ? ms : world.between(100, 12_000))
        break
      case 'cut': {
        if (hosts.length < 3 || world.time < healing.to) break
        const away = hosts.filter(() => world.pick(3) === 0)
        const last = world.between(500, 9_000)
        cuts++
        healing = { from: world.time + last, to: world.time + last + healedMs }
        for (const host of away) host.side = 1
        for (const a of hosts) {
          for (const b of hosts) {
            if (a.side === b.side) continue
            const noticed = world.between(3_000, 3_600)
            if (noticed > last) continue
            world.at(noticed, () => a.loses(b, 'memberDied'))
            world.at(last + world.between(0, 400) + b.delayTo(a), () => a.findsAgain(b))
          }
        }
        world.at(last, () => {
          for (const host of away) host.side = 0
        })
        world.at(last + healedMs, () => {
          // From now on everybody is held to the deletes of both sides.
          floor = floor.map((_, id) => Math.max(...[...floors.values()].map((versions) => versions[id] ?? 0)))
          for (const versions of floors.values()) versions.splice(0, KEYS, ...floor)
        })
      }
    }
  }
  for (let i = 0; i < 4; i++) read()
  for (let i = 0; i < 3; i++) write()
  world.at(500, trouble)
  await world.run(pace * ms + wait.timeoutMs + 1_000)
  const repeated = await repeatedLoads(world)
  if (repeated > 0) isWrong(`${repeated} loads were repeated after the trouble`)
  for (const host of world.hosts) host.cache.close()
  return verdict
}

/** All members read the same new keys. Returns the extra loads, which show that they disagree on the owners. */
export async function repeatedLoads(world: World): Promise<number> {
  const keys = Array.from({ length: 40 }, (_, n) => `new/${n}`)
  const loaded: string[] = []
  const load = (key: string): number => loaded.push(key)
  for (const host of world.hosts)
    host.now(() => Promise.all(keys.map((key) => host.cache.get(key, { load }))))
  await world.run(3_000)
  return loaded.length - new Set(loaded).size
}
