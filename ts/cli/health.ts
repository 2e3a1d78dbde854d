import { plain } from '../common/plain.ts'
import type { Health } from '../health/health.ts'
import { CommandFailed } from './args.ts'
import type { Command } from './command.ts'
import { paint } from './text.ts'

export const health: Command = {
  name: 'health',
  summary: 'lists the problems of the member and how to fix them; exit code 1 if it is not healthy',
  details:
    'The worst problem comes first. Warnings leave the member healthy. For slow calls, run hearsay slow.',
  async run({ client, colour, output }) {
    const found = await client.request<Health>('v1/health')
    let text = found.healthy ? paint('healthy', 'good', colour) : paint('not healthy', 'bad', colour)
    text += found.ready ? '\n' : ', and not ready: it has not joined, or has not received the state\n'
    // The first line stays as it is, because scripts compare it.
    if (found.healthy && found.problems.length > 0)
      text += 'Warnings, which do not make this member unhealthy:\n'
    for (const { code, severity, message, remedy } of found.problems) {
      text += `${paint(code, severity === 'error' ? 'bad' : 'warn', colour)}: ${plain(message)}\n`
      text += `  ${paint(plain(remedy), 'soft', colour)}\n`
    }
    output(found, text)
    if (!found.healthy) throw new CommandFailed('')
  },
}
