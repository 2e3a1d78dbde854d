import type { EventEmitter } from 'node:events'
import type { Member, MemberFilter } from '../common/member.ts'
import type { WaitOptions } from '../common/wait.ts'
import type { QuorumRecovery, RecoverQuorumOptions } from '../coordination/recovery.ts'
import type { ClusterRing } from '../coordination/ring/index.ts'
import type { RingOptions } from '../coordination/ring/options.ts'
import type { Voter } from '../coordination/voters.ts'
import type { Health } from '../health/health.ts'
import type { ClusterEvent, ClusterEvents } from '../members/events.ts'
import type { Messaging } from '../messages/messaging.ts'
import type { State } from '../state/state.ts'
import type { Metrics } from './metrics/metrics.ts'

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
