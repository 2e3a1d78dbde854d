import { execFileSync } from 'node:child_process'
import { readdirSync, readFileSync } from 'node:fs'
import { attempt } from '../common/errors.ts'

/** The IDs of a running process. */
export interface ProcessIds {
  pid: number
  parent: number
  group: number
  /** Equals `group` outside Linux, where `ps` reports no session IDs. */
  session: number
}

/** One line for each process: its ID, state, parent, process group and, on Linux, session. */
function readProcessTable(): string[] {
  if (process.platform === 'win32') return []
  if (process.platform !== 'linux') {
    const columns = ['pid=', 'state=', 'ppid=', 'pgid='].flatMap((column) => ['-o', column])
    return execFileSync('/bin/ps', ['-A', ...columns], { encoding: 'utf8' }).split('\n')
  }
  // Many container images have no `ps`. The name in parentheses can contain any character.
  return readdirSync('/proc')
    .filter((name) => /^\d+$/.test(name))
    .map((pid) => attempt(() => readFileSync(`/proc/${pid}/stat`, 'latin1').replace(/\(.*\)/s, '')) ?? '')
}

/** Lists this machine's processes, except zombies. Empty on Windows, or if the list cannot be read. */
export function listProcesses(): ProcessIds[] {
  return (attempt(readProcessTable) ?? []).flatMap((line) => {
    const [pid, state, parent, group, session = group] = line.trim().split(/\s+/, 5)
    if (state === undefined || state.startsWith('Z')) return []
    return { pid: Number(pid), parent: Number(parent), group: Number(group), session: Number(session) }
  })
}
