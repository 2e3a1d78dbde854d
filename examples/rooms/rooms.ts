// Game rooms that each live in one server's memory. The ring chooses the server, a lock makes it the only
// one, and a fenced update saves each move before the move is acknowledged.
import { setTimeout as sleep } from 'node:timers/promises'
import { type Cluster, HearsayError, type Held } from 'hearsay'

/** A rejection travels as a result, because `play` retries errors. */
type Outcome = { moves: string[] } | { rejection: string }

type Room = { lock: Held; idleTimer: NodeJS.Timeout; moves?: string[] }

export interface Schema {
  state: { [key: `room/${string}`]: string[] }
  queries: { play: (request: { name: string; move: string }) => Outcome }
}

const RETRY_FOR_MS = 15_000
const timeoutMs = 2_000

/** The move was not applied, and a retry would not help. */
export class MoveRejected extends Error {}

const reject = (error: unknown): Outcome => ({
  rejection: error instanceof Error ? error.message : String(error),
})
const isTooLarge = (error: unknown): boolean =>
  error instanceof HearsayError && error.code === 'ERR_HEARSAY_VALUE'

/** `checkMove` throws to reject a move. A room releases its lock and memory after `idleMs` without a move. */
export async function startRooms(
  cluster: Cluster<Schema>,
  checkMove: (moves: readonly string[], move: string) => void,
  idleMs = 60_000,
) {
  const ring = cluster.ring({ filter: { tags: { role: 'rooms' } } })
  const isMine = (name: string) => ring.owner(name) === cluster.self.name
  const rooms = new Map<string, Room>()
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

  async function apply(name: string, move: string): Promise<Outcome> {
    if (!isMine(name)) throw new Error(`room ${name} has moved`)
    const room = rooms.get(name) ?? (await open(name))
    room.idleTimer.refresh()
    const fenced = { lock: room.lock, timeoutMs }
    try {
      // Unlike `get`, an update is certain to see the previous owner's last move.
      room.moves ??= await cluster.state.update(`room/${name}`, (saved = []) => saved, fenced)
      // Without the lock, the rules would judge an outdated room.
      if (!room.lock.valid) throw new Error(`room ${name} has lost its lock`)
      // A retry can deliver a move twice.
      if (room.moves.includes(move)) return { moves: room.moves }
      try {
        checkMove(room.moves, move)
      } catch (error) {
        return reject(error)
      }
      const moves = [...room.moves, move]
      await cluster.state.update(`room/${name}`, () => moves, fenced)
      room.moves = moves
      return { moves }
    } catch (error) {
      if (isTooLarge(error)) return reject(error)
      // The lock may be lost, or the move saved after all, so the copy in memory is unreliable.
      await close(name)
      throw error
    }
  }

  async function open(name: string): Promise<Room> {
    const lock = await cluster.lock(`room/${name}`, { timeoutMs })
    const closeSoon = () => void enqueue(name, () => close(name))
    // A member that leaves waits until its locks are released.
    lock.signal.addEventListener('abort', closeSoon)
    const room = { lock, idleTimer: setTimeout(closeSoon, idleMs).unref() }
    rooms.set(name, room)
    return room
  }

  async function close(name: string): Promise<void> {
    const room = rooms.get(name)
    rooms.delete(name)
    clearTimeout(room?.idleTimer)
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
          const outcome = await cluster.request(ring.owner(name) ?? cluster.self.name, 'play', { name, move })
          if ('moves' in outcome) return outcome.moves
          throw new MoveRejected(outcome.rejection)
        } catch (error) {
          if (error instanceof MoveRejected || isTooLarge(error) || performance.now() > deadline) throw error
          await sleep(100)
        }
      }
    },
  }
}
