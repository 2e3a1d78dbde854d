// One member's shards, and the calls that other members make to them.
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import type { Cluster, Placement, Roster } from 'hearsay'
import { type Item, SHARDS, Shard, shardOf } from './shard.ts'

interface Methods {
  read(key: string): Item | null
  write(batch: { id: number; items: Item[] }): null
  /** The Merkle root of each shard. */
  roots(input: null): string[]
  /** Answers a question of `diffRemote`. Both are in base64. */
  compare(input: { id: number; question: string }): string
  /** Sends a shard's differences to a member. */
  push(input: { id: number; to: string }): Promise<null>
}
type Input<M extends keyof Methods> = Parameters<Methods[M]>[0]
type Result<M extends keyof Methods> = Awaited<ReturnType<Methods[M]>>

export const REPLICAS = 3
export const QUORUM = 2
export const SHARD_IDS = Array.from({ length: SHARDS }, (_, id) => id)

export const ownersOf = (placement: Placement, id: number): string[] =>
  placement.owners(`shard/${id}`, REPLICAS)

/** A replica has another version of the roster than its caller, or has not joined yet. */
export class Rejected extends Error {}

const toBase64 = (bytes: Uint8Array): string => Buffer.from(bytes).toString('base64')

export class Replica {
  readonly roster: Roster
  readonly name: string
  readonly #cluster: Cluster
  readonly #shards: Shard[]

  constructor(cluster: Cluster, directory: string) {
    this.#cluster = cluster
    this.roster = cluster.roster('store')
    this.name = cluster.self.name
    mkdirSync(directory, { recursive: true })
    this.#shards = SHARD_IDS.map((id) => new Shard(join(directory, `${id}.jsonl`)))

    this.#respond('read', (key) => this.shard(shardOf(key)).items.get(key) ?? null)
    this.#respond('write', ({ id, items }) => {
      this.shard(id).merge(items)
      return null
    })
    this.#respond('roots', () => this.#shards.map(({ tree }) => tree.root()))
    this.#respond('compare', ({ id, question }) =>
      toBase64(this.shard(id).tree.answer(Buffer.from(question, 'base64'))),
    )
    this.#respond('push', ({ id, to }) => this.push(id, to, this.roster.version).then(() => null))
  }

  shard(id: number): Shard {
    const shard = this.#shards[id]
    if (shard === undefined) throw new RangeError(`there is no shard ${id}`)
    return shard
  }

  /** Calls a method of a member's replica. `version` is that of the roster in which the caller found the member. */
  async call<M extends keyof Methods>(
    member: string,
    version: number,
    method: M,
    input: Input<M>,
    options?: { timeoutMs: number; signal: AbortSignal },
  ): Promise<Result<M>> {
    const answer = await this.#cluster.request(member, method as string, { version, input }, options)
    if (answer === 'rejected') throw new Rejected(`${member} rejected version ${version} of the roster`)
    return (answer as { result: Result<M> }).result
  }

  /** Sends a member this replica's side of each difference in a shard. */
  async push(id: number, to: string, version: number): Promise<void> {
    const shard = this.shard(id)
    const keys = await shard.tree.diffRemote(async (question) =>
      Buffer.from(await this.call(to, version, 'compare', { id, question: toBase64(question) }), 'base64'),
    )
    for (const items of shard.batches(keys)) await this.call(to, version, 'write', { id, items })
  }

  #respond<M extends keyof Methods>(method: M, run: (input: Input<M>) => ReturnType<Methods[M]>): void {
    this.#cluster.respond(method as string, async (request) => {
      const { version, input } = request as { version: number; input: Input<M> }
      return this.roster.accepts(version) ? { result: await run(input) } : 'rejected'
    })
  }
}
