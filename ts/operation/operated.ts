import type { EventEmitter } from 'node:events'
import type { Member, MemberFilter } from '../common/member.js'
import type { WaitOptions } from '../common/wait.js'
import type { QuorumRecovery, RecoverQuorumOptions } from '../coordination/recovery.js'
import type { ClusterRing } from '../coordination/ring/index.js'
import type { RingOptions } from '../coordination/ring/options.js'
import type { Voter } from '../coordination/voters.js'
import type { Health } from '../health/health.js'
import type { ClusterEvent, ClusterEvents } from '../members/events.js'
import type { Messaging } from '../messages/messaging.js'
import type { State } from '../state/state.js'
import type { Metrics } from './metrics/metrics.js'

/** The methods of `Cluster` that the HTTP API, operator requests and `shutdown` use. */
export interface OperatedCluster extends Messaging, Pick<EventEmitter<ClusterEvents>, 'on' | 'off'> {
  readonly self: Member
  readonly size: number
  readonly state: State
  bootstrapLocks(options?: WaitOptions): Promise<boolean>
  events(): AsyncIterableIterator<ClusterEvent>
  forceLeave(name: string): Promise<void>
  health(): Health
  join(seeds: readonly string[]): Promise<void>
  leave(): Promise<void>
  member(name: string): Member | undefined
  members(filter?: MemberFilter): Member[]
  recoverQuorum(options?: RecoverQuorumOptions): Promise<QuorumRecovery>
  metrics(): Metrics
  phi(name: string): number | null
  prometheus(): string
  ring(options?: RingOptions): ClusterRing
  root(): string
  updateTags(tags: Readonly<Record<string, string>>): Promise<void>
  voters(): Voter[]
}
