import type { Person, Tab } from '../../ts/presence/types.ts'
import { GRACE_MS, type Server, Servers } from './presence-model.ts'

export type Trouble = 'apart' | 'cut' | 'crash' | 'leave' | 'pause' | 'slow'

const ROOMS = ['red', 'blue']
const PEOPLE = ['ada', 'bob', 'eve', 'joe', 'kim']

/** What a listener has been told, applied as a browser would. */
interface Screen {
  server: Server
  room: string
  people: Map<string, string>
}

interface Opened {
  server: Server
  room: string
  id: string
  tab: Tab<string>
}

/** What the tabs of a person at one server were given last. */
interface Given {
  room: string
  id: string
  /** Undefined if the first tab there came without, and shows what others had given. */
  meta: string | undefined
  at: number
}

/** After this time every server knows what was given before, also if a message was lost. */
const KNOWN_MS = 3_000

const sorted = (people: Iterable<readonly [string, string]>): string =>
  JSON.stringify([...people].sort(([a], [b]) => (a < b ? -1 : 1)))

/**
 * A random history: people come and go at servers that have these troubles. Then nothing changes any more,
 * and all servers must show the people whose tabs are open at running servers, and what each was given last.
 * Returns what is wrong.
 */
export async function check(seed: number, troubles: readonly Trouble[], changes = 300): Promise<string[]> {
  const servers = new Servers(seed)
  const { world } = servers
  const wrong: string[] = []
  const screens: Screen[] = []
  let opened: Opened[] = []
  const given = new Map<string, Given>()
  let newcomers = 0

  const start = (name: string, side = 0): void => {
    const server = servers.start(name, side)
    for (const room of ROOMS) {
      const screen: Screen = { server, room, people: new Map() }
      screens.push(screen)
      server.presence.watch(room, ({ joined, updated, left }) => {
        const tell = (what: string, id: string): unknown => wrong.push(`${server.id} ${room}: ${id} ${what}`)
        for (const { id, meta } of joined) {
          if (screen.people.has(id)) tell('joined twice', id)
          screen.people.set(id, meta)
        }
        for (const { id, meta } of updated) {
          if (!screen.people.has(id)) tell('was updated before it joined', id)
          screen.people.set(id, meta)
        }
        for (const id of left) if (!screen.people.delete(id)) tell('left without having joined', id)
      })
    }
  }

  const give = (server: Server, room: string, id: string, meta: string | undefined): void => {
    const key = `${server.id} ${room} ${id}`
    if (meta !== undefined || !given.has(key)) given.set(key, { room, id, meta, at: world.time })
  }
  /**
   * What all have to show of a person; undefined if two servers were given something at about the same time.
   */
  const newest = (room: string, id: string): string | undefined => {
    const of = [...given.values()].filter((one) => one.room === room && one.id === id)
    const [last, before] = of.sort((a, b) => b.at - a.at)
    const isSure = of.every(({ meta }) => meta !== undefined) && last !== undefined
    return isSure && last.at - (before?.at ?? 0) > KNOWN_MS ? last.meta : undefined
  }

  const pick = <T>(list: readonly T[]): T => list[world.pick(list.length)] as T
  const trouble = (): void => {
    const what = pick(troubles)
    const server = pick(servers.running)
    if (server === undefined) return
    if (what === 'cut') {
      const half = world.pick(servers.running.length)
      servers.cut((one) => (servers.running.indexOf(one) <= half ? 0 : 1))
      world.at(world.between(200, 9_000), () => servers.heal())
    } else if (what === 'slow') {
      servers.isSlow = true
      world.at(world.between(1_000, 9_000), () => {
        servers.isSlow = false
      })
    } else if (what === 'pause') server.pause(world.between(50, 4_000))
    else if (what === 'crash' || what === 'leave') {
      server.end(what === 'crash' ? 'dead' : 'left')
      // Its successor may come before the others have noticed, or have another name.
      const name = world.pick(2) === 0 ? server.name : `n${++newcomers}`
      world.at(world.between(0, 1_500), () => start(name, server.side))
    }
  }

  for (let i = 0; i < 4; i++) start(`s${i}`, troubles.includes('apart') ? i % 2 : 0)
  if (troubles.includes('apart')) world.at(world.between(500, 5_000), () => servers.heal())
  for (let i = 0; i < changes; i++) {
    await world.run(world.between(0, 120))
    if (troubles.length > 0 && world.pick(25) === 0) trouble()
    opened = opened.filter(({ server }) => server.isRunning)
    const server = pick(servers.running)
    const act = world.pick(5)
    if (server === undefined) continue
    if (act < 2) {
      const [room, id] = [pick(ROOMS), pick(PEOPLE)]
      const meta = world.pick(4) === 0 ? undefined : `${i} by ${server.id}`
      give(server, room, id, meta)
      opened.push({ server, room, id, tab: server.presence.add(room, id, meta) })
    } else if (act < 4 && opened.length > 0) {
      const [gone] = opened.splice(world.pick(opened.length), 1)
      if (gone === undefined) continue
      const { server, room, id, tab } = gone
      tab.remove()
      tab.remove()
      const isLast = !opened.some((one) => one.server === server && one.room === room && one.id === id)
      if (isLast) given.delete(`${server.id} ${room} ${id}`)
    } else if (opened.length > 0) {
      const { server, room, id, tab } = pick(opened)
      give(server, room, id, `${i}`)
      tab.update(`${i}`)
    }
  }
  await world.run(15_000)
  servers.heal()
  await world.run(10_000 + 2 * GRACE_MS)

  opened = opened.filter(({ server }) => server.isRunning)
  const [first] = servers.running
  for (const room of ROOMS) {
    const tabs = new Map<string, number>()
    for (const tab of opened) if (tab.room === room) tabs.set(tab.id, (tabs.get(tab.id) ?? 0) + 1)
    const right = JSON.stringify([...tabs].sort(([a], [b]) => (a < b ? -1 : 1)))
    const metas = (people: readonly Person<string>[] = []): string =>
      sorted(people.map(({ id, meta }) => [id, meta] as const))
    const agreed = metas(first?.presence.list(room))
    for (const { id, presence } of servers.running) {
      const people = presence.list(room)
      const shown = JSON.stringify(
        people.map((one) => [one.id, one.tabs] as const).sort(([a], [b]) => (a < b ? -1 : 1)),
      )
      if (shown !== right) wrong.push(`${id} ${room}: shows ${shown}, right is ${right}`)
      // With troubles, a server may not have known what another one was given before.
      for (const { id: person, meta } of troubles.length === 0 ? people : []) {
        const right = newest(room, person) ?? meta
        if (meta !== right) wrong.push(`${id} ${room}: shows ${meta} of ${person}, ${right} is newer`)
      }
      if (metas(people) !== agreed)
        wrong.push(`${id} ${room}: shows ${metas(people)}, ${first?.id} ${agreed}`)
      const screen = screens.find((one) => one.server.id === id && one.room === room)
      if (sorted(screen?.people ?? []) !== metas(people))
        wrong.push(`${id} ${room}: told ${sorted(screen?.people ?? [])}, shows ${metas(people)}`)
    }
  }
  return wrong
}
