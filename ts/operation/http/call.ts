import type { ServerResponse } from 'node:http'
import type { State } from '../../state/state.ts'
import type { OperatedCluster } from '../operated.ts'
import type { EventFeed } from './feed.ts'
import type { MountedRequest } from './reply.ts'

/** The parsed HTTP request that a route's handler receives, with the cluster that it operates on. */
export interface RouteCall {
  readonly cluster: OperatedCluster
  /** The state of the namespace that the URL names, or `cluster.state` if it names none. */
  readonly state: State
  /** The exposed namespace that the URL names, if any. */
  readonly namespace: string | undefined
  readonly feed: EventFeed
  readonly request: MountedRequest
  readonly response: ServerResponse
  readonly query: URLSearchParams
  /** The decoded remainder of the path after the route: a key, a topic or a name. */
  readonly rest: string
  /** The fields of the body, if the route takes any. */
  readonly body: Readonly<Record<string, unknown>>
}
