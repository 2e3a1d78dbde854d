import type { Command } from './command.ts'
import { health } from './health.ts'
import { info } from './info.ts'
import { jobs } from './jobs.ts'
import { members, watchMembers } from './members.ts'
import { monitor } from './monitor.ts'
import { rosters } from './rosters.ts'

export const inspectCommands: readonly Command[] = [
  members,
  watchMembers,
  jobs,
  rosters,
  info,
  health,
  monitor,
]
