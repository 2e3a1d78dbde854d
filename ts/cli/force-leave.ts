import { plain } from '../common/plain.ts'
import { FORCE_LEAVE_RISK } from '../health/force-leave.ts'
import { CommandFailed } from './args.ts'
import { type Client, ErrorResponse, pathWithSegment } from './client.ts'
import type { Command } from './command.ts'
import { readsYes } from './confirm.ts'

async function fetchWarning(client: Client, path: string, name: string): Promise<string | null> {
  try {
    return (await client.request<{ warning: string | null }>(path)).warning
  } catch (error) {
    // A custom `authorize` may allow only the POST.
    if (error instanceof ErrorResponse && error.status === 403)
      return `could not check whether ${name} is a voter or has exited: ${FORCE_LEAVE_RISK}`
    throw error
  }
}

/** Throws unless the operator confirms on a terminal that the member's process has stopped. */
async function confirmExit(name: string, signal: AbortSignal): Promise<void> {
  if (!process.stdin.isTTY || !process.stderr.isTTY)
    throw new CommandFailed(`nothing was changed. Once the process of ${plain(name)} has stopped, add --yes`)
  process.stderr.write(`Has the process of ${plain(name)} stopped? Type 'yes' to remove it: `)
  if (!(await readsYes(signal))) throw new CommandFailed('nothing was changed')
}

export const forceLeave: Command = {
  name: 'force-leave',
  usage: 'NAME',
  summary: 'marks a dead member as permanently gone',
  details:
    'Its status becomes left, its locks are freed, and members stop trying to reach it. Use it only for a process that has stopped: if it still runs behind a partition, a lock can have two holders. It asks before it removes a voter whose exit no member saw. In a script, that needs --yes.',
  options: { yes: { help: 'confirms that the process has stopped, instead of asking' } },
  arguments: [1, 1],
  async run({ args, client, words: [name = ''], output, signal }) {
    const path = pathWithSegment('v1/force-leave/', name)
    const warning = await fetchWarning(client, path, name)
    if (warning !== null) {
      process.stderr.write(`warning: ${plain(warning)}\n`)
      if (!args.flag('yes')) await confirmExit(name, signal)
    }
    output(await client.request(path, { method: 'POST' }), `${plain(name)} is marked as left\n`)
  },
}
