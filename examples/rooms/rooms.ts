// Game rooms that each live in one server's memory. The ring chooses the server, a lock makes it the only
// one, and a fenced update saves each move before the move is acknowledged.
import { setTimeout as sleep } from 'node:timers/promises'
import type { Cluster, Held } from 'hearsay'

export interface Schema {
  state: { [key: `room/${string}`]: string[] }
  queries: { play: (request: { name: string; move: string }) => string[] }
}

const RETRY_FOR_MS = 15_000
const timeoutMs = 2_000

export async function startRooms(cluster: Cluster<Schema>) {
  const ring = cluster.ring({ filter: { tags: { role: 'rooms' } } })
  const isMine = (name: string) => ring.owner(name) === cluster.self.name
  const rooms = new Map<string, { lock: Held; moves?: string[] }>()
  const queues = new Map<string, Promise<unknown>>()

  /** Runs the tasks of one room in sequence. */
  function enqueue<T>(name: string, task: () => Promise<T>): Promise<T> {
    const result = (queues.get(name) ?? Promise.resolve()).then(task)
    const tail: Promise<unknown> = result
      .catch(() => {})
      .then(() => queues.get(name) === tail && queues.delete(name))
    queues.set(name, tail)
    return result
  }

  async function apply(name: string, move: string): Promise<string[]> {
    if (!isMine(name)) throw new Error(`room ${name} has moved`)
    const room = rooms.get(name) ?? { lock: await cluster.lock(`room/${name}`, { timeoutMs }) }
    rooms.set(name, room)
    const fenced = { lock: room.lock, timeoutMs }
    try {
      // Unlike `get`, an update is certain to see the previous owner's last move.
      room.moves ??= await cluster.state.update(`room/${name}`, (saved = []) => saved, fenced)
      // The rules of the game go here. A retry can deliver a move twice.
      const next = room.moves.includes(move) ? room.moves : [...room.moves, move]
      await cluster.state.update(`room/${name}`, () => next, fenced)
      room.moves = next
      return next
    } catch (error) {
      // The lock may be lost, or the move saved after all, so the copy in memory is unreliable.
      await close(name)
      throw error
    }
  }

  async function close(name: string): Promise<void> {
    const room = rooms.get(name)
    rooms.delete(name)
    await room?.lock.release()
  }

  // Handover: the next owner gets the lock when the current move has finished.
  ring.on('change', () => {
    for (const name of new Set([...rooms.keys(), ...queues.keys()]))
      if (!isMine(name)) void enqueue(name, () => close(name))
  })
  cluster.respond('play', ({ name, move }) => enqueue(name, () => apply(name, move)), { concurrency: 1_000 })
  await cluster.ready()
  await cluster.updateTags({ role: 'rooms' })

  return {
    /** Forwards a move, which must be unique in its room, and returns all moves. Safe to repeat after an error. */
    async play(name: string, move: string): Promise<string[]> {
      const deadline = performance.now() + RETRY_FOR_MS
      for (;;) {
        try {
          return await cluster.request(ring.owner(name) ?? cluster.self.name, 'play', { name, move })
        } catch (error) {
          if (performance.now() > deadline) throw error
          await sleep(100)
        }
      }
    },
  }
}
