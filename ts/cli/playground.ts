import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { MEMBERS_MAX } from '../playground/model.ts'
import type { Command } from './command.ts'

const command: Command = {
  name: 'playground',
  usage: '[OPTIONS]',
  summary: 'runs a local cluster, and a web page on which you watch gossip work',
  details: 'The members run in this process on loopback, and write no files. Ctrl+C stops them.',
  local: true,
  options: {
    members: {
      value: 'N',
      help: `members to start with, 1 to ${MEMBERS_MAX}; default 5, and 16 in the opening story`,
    },
    port: { value: 'PORT', help: 'port of the page on 127.0.0.1; default any free port' },
  },
  async run({ args, output, signal }) {
    const members = args.whole('members', 5, 1, MEMBERS_MAX)
    const openingMembers = args.whole('members', 16, 1, MEMBERS_MAX)
    const port = args.whole('port', 0, 0, 65_535)
    const html = readFileSync(createRequire(import.meta.url).resolve('./playground.html'))
    const { servePlayground } = await import('../playground/server.ts')
    const { url, close } = await servePlayground({ port, members, openingMembers, html })
    output({ url, members }, `The playground is running. Open ${url}\nPress Ctrl+C to stop it.\n`)
    if (!signal.aborted) await once(signal, 'abort')
    await close()
  },
}

export const playgroundCommands: readonly Command[] = [command]
