import type { Command } from './command.js'
import { health } from './health.js'
import { info } from './info.js'
import { jobs } from './jobs.js'
import { members, watchMembers } from './members.js'
import { monitor } from './monitor.js'
import { rosters } from './rosters.js'

export const inspectCommands: readonly Command[] = [
  members,
  watchMembers,
  jobs,
  rosters,
  info,
  health,
  monitor,
]
