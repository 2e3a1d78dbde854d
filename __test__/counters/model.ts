// A model of the replicated state in virtual time: last writer wins, and tombstones last for a day.
import { Ledger } from '../../ts/counters/ledger.ts'
import { REMOVE } from '../../ts/state/update.ts'

export const HOUR = 3_600_000
export const DAY = 24 * HOUR

interface Row {
  value: unknown
  at: number
  order: number
}

export class World {
  now = 20_000 * DAY
  order = 0
  members: Member[] = []
  /** The partition side of each member. Only members on the same side reach each other. */
  sides = new Map<Member, number>()
  /** Called before each write of a fold. Throw to simulate a crash. */
  beforeWrite = (): void => {}

  readonly ttlMs: number | undefined

  constructor(ttlMs?: number) {
    this.ttlMs = ttlMs
  }

  /** Starts a member with a copy of the data of `disk`, or with no data. */
  start(disk?: Member, side = 0): Member {
    const member = new Member(this, new Map(disk?.rows))
    this.members.push(member)
    this.sides.set(member, side)
    return member
  }

  kill(member: Member): void {
    this.members = this.members.filter((other) => other !== member)
  }

  beside(member: Member): Member[] {
    return this.members.filter((other) => this.sides.get(other) === this.sides.get(member))
  }

  /** Runs anti-entropy on each side. `passes` can hold entries back, so that they arrive in any order. */
  sync(passes = (): boolean => true): void {
    for (const side of new Set(this.members.map((member) => this.sides.get(member)))) {
      const members = this.members.filter((member) => this.sides.get(member) === side)
      const newest = new Map<string, Row>()
      for (const { rows } of members) for (const [key, row] of rows) merge(newest, key, row)
      for (const [key, row] of newest) {
        const isGone = row.value === undefined && row.at + DAY <= this.now
        for (const { rows } of members) {
          if (isGone) rows.delete(key)
          else if (passes()) merge(rows, key, row)
        }
      }
    }
  }

  heal(): void {
    for (const member of this.members) this.sides.set(member, 0)
    this.sync()
  }
}

function merge(rows: Map<string, Row>, key: string, row: Row): void {
  if ((rows.get(key)?.order ?? -1) < row.order) rows.set(key, row)
}

export class Member {
  readonly ledger: Ledger
  skewMs = 0

  readonly rows: Map<string, Row>

  constructor(world: World, rows: Map<string, Row>) {
    this.rows = rows
    const get = (key: string) => rows.get(key)?.value
    const row = (value: unknown): Row => ({ value, at: world.now, order: ++world.order })
    const keys = ({ prefix = '' }) =>
      [...rows.keys()].filter((key) => key.startsWith(prefix) && get(key) !== undefined)
    const state = {
      keys,
      set: (key: string, value: unknown) => rows.set(key, row(value)),
      delete(key: string) {
        world.beforeWrite()
        rows.set(key, row(undefined))
      },
      spread: async (key: string) => {
        for (const other of world.beside(this)) merge(other.rows, key, rows.get(key) as Row)
      },
      update: async (key: string, change: (old: unknown) => unknown) => {
        world.beforeWrite()
        const live = world.beside(this)
        for (const other of live) if (other.rows.has(key)) merge(rows, key, other.rows.get(key) as Row)
        const next = change(get(key))
        const written = row(next === REMOVE ? undefined : next)
        for (const other of live) other.rows.set(key, written)
      },
    }
    const inbound = { get, entries: (prefix: string) => keys({ prefix }).map((key) => [key, get(key)]) }
    const [now, run] = [() => world.now + this.skewMs, `run${++world.order}`]
    this.ledger = new Ledger({ state, update: state.update, inbound, now, run, ttlMs: world.ttlMs } as never)
  }

  sum(key = 'views'): number {
    return Number(this.ledger.read(key).sum)
  }

  add(amount: number, key = 'views'): void {
    this.ledger.write(key, BigInt(amount))
  }

  async foldIfDue(): Promise<void> {
    if (this.ledger.isFoldDue) await this.ledger.fold()
  }
}
