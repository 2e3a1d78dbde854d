import type { ServerResponse } from 'node:http'
import type { State } from '../../state/state.js'
import type { Operated } from '../operated.js'
import type { Feed } from './feed.js'
import type { MountedRequest } from './reply.js'

/** One request to a route. */
export interface Call {
  readonly cluster: Operated
  /** The state of the namespace in the path, or else `cluster.state`. */
  readonly state: State
  readonly feed: Feed
  readonly request: MountedRequest
  readonly response: ServerResponse
  readonly query: URLSearchParams
  /** The decoded remainder of the path after the route: a key, a topic or a name. */
  readonly rest: string
  /** The fields of the body, if the route takes any. */
  readonly body: Readonly<Record<string, unknown>>
}
