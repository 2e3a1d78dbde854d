import type { AnyCluster } from '../../any-cluster.ts'
import type { Member } from '../../common/member.ts'
import type { RoundTrips } from '../../common/round-trips.ts'
import { either } from '../../common/shapes.ts'
import { internalsOf, limitReporterOf, roundTripsOf } from '../../internals.ts'
import { peerFeedOf } from '../../members/peer-feed.ts'
import { Inbound } from '../../messages/inbound.ts'
import type { Namespace } from '../../namespace.ts'
import { isPart } from '../common/parts.ts'
import { values } from '../common/values.ts'
import { Adoptions } from './adoption.ts'
import { Announcer } from './announcer.ts'
import { DirectSender, MessageReader } from './large-messages.ts'
import { MemberLiveness } from './liveness.ts'
import { RecoveryHub } from './recovery/hub.ts'
import { AdapterRegistry, type HubAdapter } from './registry.ts'
import { RESPONSES_TOPIC } from './responses.ts'
import { isAddressedResponse } from './wire.ts'

/**
 * Holds the adapters of one process, which share its subscriptions and member events. Socket.IO creates an
 * adapter per namespace, and there can be thousands.
 */
export class Hub {
  readonly cluster: AnyCluster
  readonly space: Namespace
  readonly inbound: Inbound
  readonly direct: DirectSender
  readonly roundTrips: RoundTrips
  readonly adapters: AdapterRegistry = new AdapterRegistry()
  readonly members: MemberLiveness
  readonly announcer: Announcer
  readonly adoptions: Adoptions = new Adoptions(this)
  readonly recovery: RecoveryHub
  #cleanups: (() => void)[] | undefined
  #recoveryCleanups: (() => void)[] | undefined

  constructor(cluster: AnyCluster, name: string) {
    this.cluster = cluster
    this.space = cluster.namespace(name, { codec: values })
    this.inbound = new Inbound(this.space)
    this.direct = new DirectSender(cluster.self.id)
    this.roundTrips = roundTripsOf(cluster)
    this.members = new MemberLiveness(cluster)
    this.announcer = new Announcer(cluster, this)
    this.recovery = new RecoveryHub(this, limitReporterOf(cluster))
  }

  /** Whether `cluster.shutdown` has been called. */
  get isShuttingDown(): boolean {
    return internalsOf(this.cluster).shutdown !== undefined
  }

  add(adapter: HubAdapter): void {
    this.adapters.add(adapter)
    this.#cleanups ??= this.#listen()
    if (adapter.recovery !== undefined)
      this.#recoveryCleanups ??= [...this.recovery.listen(), this.adoptions.listen()]
  }

  remove(adapter: HubAdapter): void {
    this.announcer.recordClosed(adapter)
    this.adapters.delete(adapter)
    if (!this.adapters.isEmpty) return
    for (const cleanup of [...(this.#cleanups ?? []), ...(this.#recoveryCleanups ?? [])]) cleanup()
    this.#cleanups = undefined
    this.#recoveryCleanups = undefined
  }

  #listen(): (() => void)[] {
    const responses = new MessageReader(this.cluster, this.inbound, isAddressedResponse)
    return [
      this.members.listen(),
      this.announcer.listen(),
      peerFeedOf(this.cluster).follow({
        up: (member) => this.#onJoined(member),
        down: (member, isDead) => this.#onGone(member, isDead),
      }),
      this.inbound.subscribe(RESPONSES_TOPIC, either(isAddressedResponse, isPart), (payload) => {
        const answer = responses.read(payload)
        if (answer === undefined) return
        for (const adapter of this.adapters.of(answer.response.nsp)) adapter.handleResponse(answer)
      }),
    ]
  }

  #onJoined({ name, id }: Member): void {
    for (const adapter of this.adapters.all()) {
      // A restarted member has a new ID, so remove the servers of its previous instance.
      adapter.removeServers((instanceId, from) => from === name && instanceId !== id)
      adapter.startJoinGrace()
    }
    this.announcer.announceTo(name)
  }

  #onGone({ id, name }: Member, isDead: boolean): void {
    const unreachableAt = this.members.unreachableAt(name)
    this.members.forget(name)
    for (const adapter of this.adapters.all()) {
      if (isDead) adapter.recordFailure(id, unreachableAt)
      else adapter.recordDeparture(id)
      adapter.removeServers((instanceId) => instanceId === id)
    }
  }
}
