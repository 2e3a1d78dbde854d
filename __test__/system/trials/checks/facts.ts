// What the checkers know about a run, besides its calls.
import type { History } from '../history.ts'
import { LIMITS } from '../plan.ts'
import { Core, SILENCING } from './core.ts'
import { Losses } from './losses.ts'
import { Timeline } from './timeline.ts'

export interface Facts {
  history: History
  timeline: Timeline
  core: Core
  /** The part of the core that has room for new values, and to which replication keeps up. */
  replicas: Core
  losses: Losses
}

export function factsOf(history: History): Facts {
  const timeline = new Timeline(history)
  const core = new Core(timeline, SILENCING)
  const replicas = new Core(timeline, [...SILENCING, ...LIMITS, 'flood'])
  return { history, timeline, core, replicas, losses: new Losses(timeline, core, replicas) }
}
