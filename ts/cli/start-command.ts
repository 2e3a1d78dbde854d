// Starts the command of `hearsay lock`. On Windows, programs such as `npm` are batch files, which only
// cmd.exe can run.
import { type ChildProcess, type SpawnOptions, spawnSync } from 'node:child_process'
import { win32 } from 'node:path'
import { spawn } from 'cross-spawn'
import { messageOf } from '../common/errors.ts'
import { CommandFailed } from './args.ts'

/** Makes `kill` also stop the programs that the command has started, which would otherwise run without the lock. */
function extendKillOnWindows(child: ChildProcess): void {
  const taskkill = win32.join(process.env.SystemRoot ?? 'C:\\Windows', 'System32', 'taskkill.exe')
  const killCommand = child.kill.bind(child)
  child.kill = (signal) => {
    if (child.exitCode !== null || child.signalCode !== null) return false
    const { status } = spawnSync(taskkill, ['/pid', String(child.pid), '/t', '/f'])
    return status === 0 || killCommand(signal)
  }
}

/** Starts a command with this process's standard streams. No shell interprets its arguments. */
export function startCommand(name: string, args: readonly string[], options: SpawnOptions): ChildProcess {
  try {
    const child = spawn(name, args, { ...options, stdio: 'inherit' })
    if (process.platform === 'win32') extendKillOnWindows(child)
    return child
  } catch (error) {
    throw new CommandFailed(`${name} could not be started: ${messageOf(error)}`)
  }
}
